//! Reads users and settings from a running server, or from its files.

use crate::import::check::Findings;
use crate::import::primaries::{Info, Source};
use anyhow::{Context, bail, ensure};
use holdfast_platform::text_file;
use holdfast_proto::resp::for_each_arg;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::{glob, parameters, text};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

const INCLUDES_DEPTH_MAX: usize = 8;
/// A server does not tell which commands it has renamed, only whether it has one.
const OFTEN_RENAMED: [&str; 9] =
    ["config", "eval", "evalsha", "flushall", "flushdb", "keys", "monitor", "script", "swapdb"];

#[derive(Default)]
pub(super) struct Configuration {
    /// By names in lower case.
    pub(super) settings: BTreeMap<String, String>,
    /// The settings are all that a server has, whether somebody has chosen them or not.
    pub(super) has_defaults: bool,
    /// The rules of each, as `ACL SETUSER` takes them.
    pub(super) users: BTreeMap<String, Vec<String>>,
    /// Commands that `rename-command` has taken from everybody.
    pub(super) renamed: BTreeSet<String>,
}

impl Configuration {
    /// What it tells takes the place of what its file says, which may be out of date.
    pub(super) async fn ask(
        &mut self,
        source: &Source,
        has_file: bool,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        let mut server = source.connect().await?;
        let texts = |reply: Value| -> Option<Vec<String>> {
            let words = reply.as_array()?.iter().map(|it| it.as_bytes().unwrap_or_default());
            Some(words.map(|word| text::of(word).into_owned()).collect())
        };
        self.has_defaults = !has_file;
        if let Some(words) = texts(server.call(&["CONFIG", "GET", "*"]).await?) {
            let pairs = words.as_chunks().0.iter().cloned().map(|[name, value]| (name, value));
            self.settings
                .extend(pairs.filter(|(name, _)| !has_file || parameters::lookup(name).is_some()));
        } else {
            let policy = Info::of(&mut server).await?.field("maxmemory_policy").to_owned();
            self.settings.extend((!policy.is_empty()).then(|| ("maxmemory-policy".into(), policy)));
            if !has_file {
                findings.note(
                    "the source refuses CONFIG GET, so of its settings only maxmemory-policy comes along: add --source-config"
                        .to_owned(),
                );
            }
        }
        if let Some(lines) = texts(server.call(&["ACL", "LIST"]).await?) {
            self.users.clear();
            lines.iter().try_for_each(|line| self.add_user(split(line)))?;
        } else if !has_file {
            findings.note("the source refuses ACL LIST: add --source-acl for its users".into());
        }
        let described = server.call(&[&["COMMAND", "INFO"][..], &OFTEN_RENAMED].concat()).await?;
        let described = OFTEN_RENAMED.iter().zip(described.as_array().unwrap_or_default());
        self.renamed
            .extend(described.filter(|(_, it)| it.is_null()).map(|(name, _)| (*name).to_owned()));
        Ok(())
    }

    /// A redis.conf or valkey.conf, with what it includes. `with_acl`: and the ACL file that it names.
    pub(super) fn read_conf(
        &mut self,
        path: &Path,
        with_acl: bool,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        self.read_directives(path, 0, findings)?;
        let named = self.settings.remove("aclfile").filter(|name| with_acl && !name.is_empty());
        let Some(named) = named else { return Ok(()) };
        let found = locate(path, &named).pop();
        self.read_acl(&found.with_context(|| {
            format!("the users are in {named}, which is not here: give it with --source-acl")
        })?)
    }

    fn read_directives(
        &mut self,
        path: &Path,
        depth: usize,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        ensure!(depth <= INCLUDES_DEPTH_MAX, "the files include each other");
        for_each_line(path, |line| {
            let mut words = Vec::new();
            for_each_arg(line.as_bytes(), usize::MAX, |word| {
                words.push(text::of(word).into_owned())
            })
            .context("a quote is not closed")?;
            let Some((name, values)) = words.split_first() else { return Ok(()) };
            let (name, value) = (name.to_ascii_lowercase(), values.join(" "));
            match name.as_str() {
                "user" => self.add_user(words)?,
                "rename-command" => self.renamed.extend(values.first().map(|it| it.to_lowercase())),
                "include" => {
                    let files = locate(path, &value);
                    if files.is_empty() {
                        findings.note(format!("{value} is included, but not here: it is left out"));
                    }
                    for file in files {
                        self.read_directives(&file, depth + 1, findings)?;
                    }
                }
                // Each line is about one class of clients.
                "client-output-buffer-limit" => {
                    let all = self.settings.entry(name).or_default();
                    *all = format!("{all} {value}");
                }
                _ => drop(self.settings.insert(name, value)),
            }
            Ok(())
        })
    }

    /// Its users take the place of all others, as in Redis.
    pub(super) fn read_acl(&mut self, path: &Path) -> anyhow::Result<()> {
        self.users.clear();
        for_each_line(path, |line| self.add_user(split(line)))
    }

    fn add_user(&mut self, words: Vec<String>) -> anyhow::Result<()> {
        match &words[..] {
            [user, name, rules @ ..] if user.eq_ignore_ascii_case("user") => {
                self.users.insert(name.clone(), rules.to_vec());
                Ok(())
            }
            _ => bail!("a user's line begins with `user` and a name"),
        }
    }
}

fn split(line: &str) -> Vec<String> {
    line.split_ascii_whitespace().map(str::to_owned).collect()
}

/// Without empty lines and comments.
fn for_each_line(
    path: &Path,
    mut take: impl FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let text = text_file::read(path).with_context(|| path.display().to_string())?;
    let lines = (1..).zip(text.lines().map(str::trim_ascii));
    for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        take(line).with_context(|| format!("{}, line {number}", path.display()))?;
    }
    Ok(())
}

/// The files that `conf` means by a name, which may end in a pattern. It may have been copied here with them, so each ending of the
/// name is tried beside it first, from the longest.
fn locate(conf: &Path, name: &str) -> Vec<PathBuf> {
    let (name, beside) = (Path::new(name), Path::new(".").join(conf).with_file_name(""));
    let pattern = name.file_name().unwrap_or_default().as_bytes();
    let folder = name.parent().unwrap_or_else(|| Path::new(""));
    let parts: Vec<_> = folder.strip_prefix("/").unwrap_or(folder).iter().collect();
    // A pattern for another folder would match everything beside it.
    let shortest = parts.len().saturating_sub(usize::from(pattern.contains(&b'*')));
    let copies = (0..=shortest).map(|from| beside.join(PathBuf::from_iter(&parts[from..])));
    let files_in = |folder: PathBuf| {
        let mut files: Vec<_> = (std::fs::read_dir(folder).ok()?.flatten())
            .filter(|entry| glob::matches(pattern, entry.file_name().as_bytes()))
            .map(|entry| entry.path())
            .collect();
        files.sort();
        (!files.is_empty()).then_some(files)
    };
    copies.chain([folder.to_owned()]).find_map(files_in).unwrap_or_default()
}
