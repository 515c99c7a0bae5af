//! Looks at a node: its identities, ports, kernel and disks.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use glob::Pattern;
use mdm_api::limits::DEVICE_BYTES_MIN;
use mdm_api::text::size;

use super::{HOST, Place, REPORT_BYTES_MAX, config, load_nbd, succeed};
use crate::core::role::{Role, STATE_DIRECTORY, address};
use crate::core::settings::Disks;
use crate::core::task::Survey;

const LINKS: &str = "/dev/disk/by-id";
/// A node that can spare less gets no data server.
const FILE_BYTES_MIN: u64 = 10 << 30;
/// Kubelet evicts pods from a file system that is fuller.
const FREE_PERCENT_MIN: u64 = 30;

/// What a survey is asked for.
pub(super) struct Wishes {
    pub disks: Disks,
    pub file_size: Option<u64>,
    /// How many servers may share the node's space.
    pub files: u64,
    pub console_port: u16,
}

/// The survey as JSON, short enough for a termination message.
pub(super) fn survey(wishes: &Wishes, place: &Place) -> anyhow::Result<String> {
    let mut survey = Survey { version: mdm_api::release::VERSION.to_owned(), ..Survey::default() };
    for role in Role::ALL {
        survey.identities.extend(config::identity(role)?.map(|identity| (role, identity)));
        if Path::new(&format!("{HOST}/etc/ashlar/{}.toml", role.program())).exists() {
            survey.packaged.insert(role);
        }
    }
    if survey.identities.contains_key(&Role::Manager) {
        survey.authority_pem = Some(fs::read_to_string(Role::Manager.directory() + "/authority.pem")?);
    }
    let lacks_space = find_space(wishes, &mut survey)?;
    survey.has_hard_disks = survey.disks.iter().any(|disk| is_rotational(disk));
    let lacks_kernel = check_kernel(&mut survey);
    for role in Role::ALL.into_iter().filter(|role| !survey.identities.contains_key(role)) {
        let console = (role == Role::Manager && wishes.console_port != 0).then_some(&wishes.console_port);
        let taken = role.ports().iter().chain(console).find(|port| !is_free(&place.ip, **port));
        let packaged = survey
            .packaged
            .contains(&role)
            .then(|| format!("the package ashlar-{} is configured on it", role.program()));
        let other = [None, lacks_space.clone(), lacks_space.clone(), lacks_kernel.clone()][role as usize].take();
        let why = packaged.or(taken.map(|port| format!("port {port} is in use"))).or(other);
        survey.obstacles.extend(why.map(|why| (role, why)));
    }
    Ok(shorten(survey)?)
}

/// A disk that has gone meanwhile is not added either.
fn is_rotational(disk: &str) -> bool {
    let flag = |disk: PathBuf| {
        fs::read_to_string(Path::new("/sys/block").join(disk.file_name()?).join("queue/rotational")).ok()
    };
    fs::canonicalize(disk).ok().and_then(flag).is_some_and(|flag| flag.trim() == "1")
}

fn is_free(ip: &str, port: u16) -> bool {
    [ip, "127.0.0.1"].into_iter().all(|ip| TcpListener::bind(address(ip, port)).is_ok())
}

/// Returns why no volume can be attached, if none can.
fn check_kernel(survey: &mut Survey) -> Option<String> {
    load_nbd();
    let exists = |path: &str| Path::new(path).exists();
    if exists("/sys/module/nbd") {
        None
    } else if exists("/dev/fuse") && exists("/dev/loop-control") {
        survey
            .warnings
            .push("Its kernel has no nbd module, so volumes use FUSE and loop devices, which is slower.".to_owned());
        None
    } else {
        Some("its kernel has neither the nbd module nor FUSE with loop devices".to_owned())
    }
}

/// Adds the disks or files to the survey. Returns why there are none, if there are none.
fn find_space(wishes: &Wishes, survey: &mut Survey) -> anyhow::Result<Option<String>> {
    if wishes.disks == Disks::File {
        return plan_files(wishes, survey);
    }
    let blank = succeed(Command::new("sds").arg("blank-disks"))?;
    let Disks::Matching(patterns) = &wishes.disks else {
        survey.disks = blank.lines().filter(|path| !path.starts_with("/dev/loop")).map(str::to_owned).collect();
        return Ok(survey
            .disks
            .is_empty()
            .then(|| "it has no blank disk, and disks with data are never erased".to_owned()));
    };
    let patterns = match patterns.iter().map(|pattern| Pattern::new(pattern)).collect::<Result<Vec<_>, _>>() {
        Ok(patterns) => patterns,
        Err(error) => return Ok(Some(format!("a pattern for its disks is invalid: {}", error.msg))),
    };
    let mut blank: BTreeSet<PathBuf> = blank.lines().filter_map(|path| fs::canonicalize(path).ok()).collect();
    let (mut seen, mut used) = (devices_in_use(), Vec::new());
    for (link, disk) in matching_links(&patterns)? {
        if blank.remove(&disk) {
            survey.disks.push(format!("{LINKS}/{link}"));
        } else if !seen.contains(&disk) {
            used.push(link);
        }
        seen.insert(disk);
    }
    if let Some(first) = used.first() {
        let more = if used.len() > 1 { format!(" and {} more", used.len() - 1) } else { String::new() };
        survey.warnings.push(format!("Disks that hold data or are in use are left alone: {first}{more}."));
    }
    Ok(survey.disks.is_empty().then(|| format!("no blank disk in {LINKS} matches the patterns")))
}

/// The disks that this node's servers have.
fn devices_in_use() -> BTreeSet<PathBuf> {
    let lists =
        Role::SERVERS.map(|role| fs::read_to_string(role.directory() + "/devices").unwrap_or_default()).concat();
    lists.lines().filter_map(|line| fs::canonicalize(line.split_once(' ')?.1).ok()).collect()
}

/// The names of the links to whole disks that match, in order, each with its disk.
fn matching_links(patterns: &[Pattern]) -> anyhow::Result<BTreeSet<(String, PathBuf)>> {
    if !Path::new(LINKS).exists() {
        return Ok(BTreeSet::new());
    }
    let names: Vec<String> =
        fs::read_dir(LINKS)?.map(|link| Ok(link?.file_name().display().to_string())).collect::<std::io::Result<_>>()?;
    let wanted = names
        .into_iter()
        .filter(|name| !name.contains("-part") && patterns.iter().any(|pattern| pattern.matches(name)));
    Ok(wanted.filter_map(|name| Some((name.clone(), fs::canonicalize(Path::new(LINKS).join(name)).ok()?))).collect())
}

fn plan_files(wishes: &Wishes, survey: &mut Survey) -> anyhow::Result<Option<String>> {
    let stats = rustix::fs::statvfs(STATE_DIRECTORY).with_context(|| format!("cannot access {STATE_DIRECTORY}"))?;
    let planned = file_bytes(wishes, stats.f_blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize);
    let mut problem = None;
    for role in Role::SERVERS.into_iter().take(usize::try_from(wishes.files)?) {
        let path = role.device_file();
        match (blank_file_bytes(&path)?, &planned) {
            (Some(Some(bytes)), _) | (None, &Ok(bytes)) => drop(survey.files.insert(role, bytes)),
            (Some(None), _) => {
                problem = Some(format!("{path} holds data, which is never erased: delete it if it is not needed"))
            }
            (None, Err(why)) => problem = Some(why.clone()),
        }
    }
    Ok(problem)
}

/// None if there is no such file. Otherwise its size, unless it holds data.
fn blank_file_bytes(path: &str) -> anyhow::Result<Option<Option<u64>>> {
    let file = match fs::File::open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut start = [0; 512];
    let is_blank = std::io::Read::read_exact(&mut &file, &mut start).is_ok() && start.iter().all(|byte| *byte == 0);
    Ok(Some(is_blank.then_some(file.metadata()?.len())))
}

/// The size of each new device file, on a file system with these bytes.
fn file_bytes(wishes: &Wishes, total: u64, free: u64) -> Result<u64, String> {
    let spare = free.saturating_sub(total / 100 * FREE_PERCENT_MIN);
    let (room, least) = match wishes.file_size {
        Some(bytes) => ((free / wishes.files).min(bytes), bytes.max(DEVICE_BYTES_MIN)),
        None => (spare.min(free / 2) / wishes.files, FILE_BYTES_MIN),
    };
    if room < least {
        return Err(format!(
            "{STATE_DIRECTORY} can spare {} for a device file, which needs {}",
            size(room),
            size(least)
        ));
    }
    Ok(room >> 20 << 20)
}

/// Leaves out the disks that do not fit. The next survey finds them.
fn shorten(mut survey: Survey) -> serde_json::Result<String> {
    let mut text = serde_json::to_string(&survey)?;
    if text.len() > REPORT_BYTES_MAX {
        survey
            .warnings
            .push("It has more blank disks than one survey can report: add the others with scli.".to_owned());
    }
    while text.len() > REPORT_BYTES_MAX && survey.disks.pop().is_some() {
        text = serde_json::to_string(&survey)?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_file_takes_half_of_the_free_space_and_leaves_30_percent() {
        let gib = |file_size: Option<u64>, files, free: u64| {
            let wishes =
                Wishes { disks: Disks::File, file_size: file_size.map(|gib| gib << 30), files, console_port: 0 };
            file_bytes(&wishes, 100 << 30, free << 30).ok().map(|bytes| bytes >> 30)
        };
        assert_eq!(
            [gib(None, 1, 90), gib(None, 2, 80), gib(None, 1, 45), gib(None, 1, 39)],
            [Some(45), Some(20), Some(15), None]
        );
        assert_eq!([gib(Some(1), 1, 20), gib(Some(11), 2, 20)], [Some(1), None]);
    }

    #[test]
    fn a_survey_of_many_disks_still_fits_into_its_report() {
        let disks = (0..64).map(|number| format!("{LINKS}/{number:0100}")).collect();
        let text = shorten(Survey { disks, ..Survey::default() }).unwrap();
        let read: Survey = serde_json::from_str(&text).unwrap();
        assert!(text.len() <= REPORT_BYTES_MAX && read.disks.len() > 20 && read.warnings.len() == 1);
    }
}
