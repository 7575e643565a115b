"""A small RESP client, for preparing data and for single commands. Load comes from `holdfast bench`."""

import socket
import ssl
from collections.abc import Iterable
from typing import Any, Self

PASSWORD = "bench"
Word = str | bytes | int

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname = False
TLS.verify_mode = ssl.CERT_NONE


class ReplyError(Exception):
    """An error reply."""


def encode(words: Iterable[Word]) -> bytes:
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


class Client:
    def __init__(self, port: int, tls: bool = True, login: tuple[str, str] = ("default", PASSWORD)) -> None:
        plain = socket.create_connection(("127.0.0.1", port))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = TLS.wrap_socket(plain) if tls else plain
        self.input = self.socket.makefile("rb")
        self.call("AUTH", *login)

    def send(self, *words: Word) -> None:
        self.socket.sendall(encode(words))

    def reply(self) -> Any:
        line = self.input.readline()
        kind, text = line[:1], line[1:-2]
        match kind:
            case b"":
                raise ConnectionResetError
            case b"-":
                raise ReplyError(text.decode())
            case b":":
                return int(text)
            case b"$":
                return None if text == b"-1" else self.input.read(int(text) + 2)[:-2]
            case b"*":
                return [self.reply() for _ in range(int(text))]
            case _:
                return text

    def call(self, *words: Word) -> Any:
        self.send(*words)
        return self.reply()

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
