//! Where the packages come from. Hosts get them by ssh, so only this machine needs to reach a repository.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::catalog::{Catalog, Platform};
use crate::packaging::Format;
use crate::repository::{self, Repository};

#[derive(clap::Args)]
pub struct Options {
    /// Take the packages from this directory, without checking signatures. The default is the repository that install.sh
    /// has added.
    #[arg(long, value_name = "FOLDER")]
    packages: Option<PathBuf>,
    /// Take the packages from this release folder: https://, http:// or file://.
    #[arg(long, value_name = "URL", conflicts_with = "packages")]
    repository: Option<String>,
    /// The public key that has signed the repository. The default is the one that install.sh has added.
    #[arg(long, value_name = "FILE", conflicts_with = "packages")]
    repository_key: Option<PathBuf>,
}

impl Options {
    /// The options that give another run the same source.
    pub fn options(&self) -> impl Iterator<Item = String> {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let all = [
            ("packages", path(&self.packages)),
            ("repository", self.repository.clone()),
            ("repository-key", path(&self.repository_key)),
        ];
        all.into_iter().filter_map(|(option, value)| Some(format!("--{option}={}", value?)))
    }

    pub fn open(&self) -> anyhow::Result<Source> {
        if let Some(folder) = &self.packages {
            let catalog = list(folder)?;
            ensure!(!catalog.is_empty(), "{} has no packages of Ashlar", folder.display());
            return Ok(Source { catalog, folder: folder.clone(), ..Source::default() });
        }
        let url = self.repository.clone().or_else(repository::configured);
        let url =
            url.context("this machine has no repository of Ashlar: give --repository URL or --packages FOLDER")?;
        let repository = Repository::open(&url, self.repository_key.as_deref())?;
        Ok(Source { catalog: Catalog::of(repository.paths()), repository: Some(repository), ..Source::default() })
    }
}

/// The public key in a release folder.
const KEY: &str = "ashlar.asc";

#[derive(Default)]
pub struct Source {
    pub catalog: Catalog,
    folder: PathBuf,
    repository: Option<Repository>,
    /// The files on this machine, by their paths in the catalog.
    fetched: BTreeMap<String, PathBuf>,
    key: Option<PathBuf>,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self.catalog.newest().unwrap_or("no version");
        match (&self.repository, std::path::absolute(&self.folder)) {
            (Some(repository), _) => write!(f, "Packages: {version}, from the repository {}", repository.address()),
            (None, folder) => {
                write!(f, "Packages: {version}, from the folder {}", folder.as_ref().unwrap_or(&self.folder).display())
            }
        }
    }
}

impl Source {
    /// Brings a package to this machine, if the catalog has it.
    pub fn fetch(&mut self, package: &str, platform: &Platform) -> anyhow::Result<()> {
        let Some(path) = self.catalog.file(package, platform).filter(|path| !self.fetched.contains_key(*path)) else {
            return Ok(());
        };
        let file = match &self.repository {
            Some(repository) => repository.fetch(path)?,
            None => self.folder.join(path),
        };
        self.fetched.insert(path.to_owned(), file);
        if let (Some(repository), Format::Rpm, None) = (&self.repository, platform.format, &self.key) {
            self.key = Some(repository.fetch(KEY)?);
        }
        Ok(())
    }

    /// The key that has signed the packages of a platform, if its hosts may check them.
    pub fn key(&self, platform: &Platform) -> Option<&Path> {
        self.key.as_deref().filter(|_| platform.format == Format::Rpm)
    }

    /// The file of a package that was fetched.
    pub fn file(&self, package: &str, platform: &Platform) -> Option<&Path> {
        self.fetched.get(self.catalog.file(package, platform)?).map(PathBuf::as_path)
    }
}

fn list(folder: &Path) -> anyhow::Result<Catalog> {
    let entries = std::fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let names = Vec::from_iter(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()));
    Ok(Catalog::of(names.iter().map(String::as_str)))
}
