# Builds the image without a Rust toolchain on the host:
#   docker build -f deploy/Dockerfile -t holdfast:local .
# With a toolchain, deploy/build-image is quicker and needs nothing from a registry.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN host=$(rustc -vV | sed -n 's/^host: //p') \
    && CARGO_PROFILE_RELEASE_STRIP=debuginfo RUSTFLAGS="-C target-feature=+crt-static" \
       cargo build --release --locked --bin holdfast --target "$host" \
    && cp "target/$host/release/holdfast" /holdfast

FROM scratch
COPY --from=build /holdfast /holdfast
# For buckets behind HTTPS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
ENTRYPOINT ["/holdfast"]
