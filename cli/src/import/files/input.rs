//! Opens what people name: files, compressed or not, pipes, and the directories of append-only files.

use anyhow::{Context, bail, ensure};
use holdfast_platform::text_file;
use holdfast_proto::resp::for_each_arg;
use indicatif::ProgressBar;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

const MANIFEST: &str = "manifest";

/// Bytes that can be read more than once. A server may replace the file meanwhile.
pub(super) struct Input {
    pub(super) name: String,
    /// Tells it from a later one of the same name.
    pub(super) identity: String,
    pub(super) len: u64,
    file: File,
}

/// What an input begins with, once it is unpacked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Rdb,
    /// Also if it is empty.
    Commands,
}

impl Input {
    /// What is not a regular file is copied into `work_dir` first.
    pub(super) fn open(path: &Path, work_dir: &Path) -> anyhow::Result<Self> {
        if path == Path::new("-") {
            return Self::spool("the standard input".to_owned(), io::stdin().lock(), work_dir);
        }
        let name = path.display().to_string();
        let file = File::open(path).with_context(|| name.clone())?;
        let found = file.metadata()?;
        if !found.is_file() {
            return Self::spool(name, file, work_dir);
        }
        let identity = format!("{name} of {} bytes, changed at {}", found.len(), found.mtime());
        Ok(Self { name, identity, len: found.len(), file })
    }

    fn spool(name: String, mut pipe: impl Read, work_dir: &Path) -> anyhow::Result<Self> {
        let mut file = flate2::CrcWriter::new(temporary_file(work_dir)?);
        let len =
            io::copy(&mut pipe, &mut file).with_context(|| format!("keep {name} in --work-dir"))?;
        let identity = format!("{len} bytes from a pipe, with checksum {:08x}", file.crc().sum());
        Ok(Self { name, identity, len, file: file.into_inner() })
    }

    /// What was made of other inputs.
    pub(super) fn derived(name: String, from: &[Self], file: File) -> anyhow::Result<Self> {
        let identity = Vec::from_iter(from.iter().map(|input| input.identity.as_str())).join("; ");
        Ok(Self { name, identity, len: file.metadata()?.len(), file })
    }

    /// From its beginning, and unpacked.
    pub(super) fn read(&self, bar: &ProgressBar) -> anyhow::Result<(Format, impl Read + use<'_>)> {
        (&self.file).rewind()?;
        let mut stored = BufReader::new(bar.wrap_read(&self.file));
        let mut content: Box<dyn Read> = match stored.fill_buf()? {
            [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(stored)),
            // A frame, or one to skip, as `pzstd` writes first.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                let mut decoder = zstd::Decoder::with_buffer(stored)?;
                decoder.window_log_max(31)?;
                Box::new(decoder)
            }
            _ => Box::new(stored),
        };
        let mut head = Vec::new();
        (&mut content).take(6).read_to_end(&mut head).context("unpack it")?;
        let format = match &head[..] {
            [b'R', b'E', b'D', b'I', b'S', ..] | b"VALKEY" => Format::Rdb,
            [] | [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', ..] => Format::Commands,
            _ => bail!(
                "it is neither an RDB file nor an append-only file: unpack it first, unless it is only compressed with gzip or zstd"
            ),
        };
        Ok((format, io::Cursor::new(head).chain(content)))
    }
}

pub(super) fn temporary_file(work_dir: &Path) -> anyhow::Result<File> {
    tempfile::tempfile_in(work_dir).with_context(|| format!("--work-dir {}", work_dir.display()))
}

/// The files of an append-only directory in their order, if `path` is one or its manifest.
pub(super) fn of_directory(path: &Path, work_dir: &Path) -> anyhow::Result<Option<Vec<Input>>> {
    let is_manifest = |path: &Path| path.extension() == Some(OsStr::new(MANIFEST));
    let manifest = if path.is_dir() {
        let mut found = Vec::from_iter(std::fs::read_dir(path)?.flatten().map(|it| it.path()));
        // A server writes the next one under such a name.
        found.retain(|it| {
            is_manifest(it)
                && it.file_name().is_some_and(|name| !name.as_bytes().starts_with(b"temp-"))
        });
        ensure!(
            found.len() == 1,
            "the directory has {} manifests of append-only files: name the RDB file or the manifest",
            found.len()
        );
        found.remove(0)
    } else if is_manifest(path) {
        path.to_owned()
    } else {
        return Ok(None);
    };
    let mut files = Vec::new();
    for line in text_file::read(&manifest)?.lines().filter(|line| !line.starts_with('#')) {
        let mut words = Vec::new();
        for_each_arg(line.as_bytes(), usize::MAX, |word| words.push(word.to_vec()));
        let field = |name: &[u8]| {
            words.as_chunks().0.iter().find(|[it, _]| it == name).map(|[_, value]| &value[..])
        };
        match (field(b"file"), field(b"type")) {
            _ if words.is_empty() => {}
            // History, which the base has replaced.
            (_, Some(b"h")) => {}
            (Some(name), Some(kind @ (b"b" | b"i"))) if !name.contains(&b'/') => {
                let file =
                    Input::open(&manifest.with_file_name(OsStr::from_bytes(name)), work_dir)?;
                files.insert(if kind == b"b" { 0 } else { files.len() }, file);
            }
            _ => bail!("this line of the manifest is not understood: {line}"),
        }
    }
    ensure!(!files.is_empty(), "the manifest names no file");
    Ok(Some(files))
}
