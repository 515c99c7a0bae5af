//! The features of new file systems. A volume moves between hosts, so the defaults of the newest `mkfs` must not decide them.
//! Linux 5.14, e2fsprogs 1.46 and xfsprogs 5.10 know all of these.

use crate::labels::FileSystem;

/// `none` clears the defaults. A later `-O` of the user changes the list.
const EXT4: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,\
                    large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/// The flag, the key and the value of each feature whose default differs between versions of `mkfs.xfs`.
const XFS: [(&str, &str, u8); 7] = [
    ("-m", "bigtime", 1),
    ("-m", "inobtcount", 1),
    ("-m", "rmapbt", 0),
    ("-m", "metadir", 0),
    ("-i", "nrext64", 0),
    ("-i", "exchange", 0),
    ("-n", "parent", 0),
];

/// The arguments of `mkfs` that go before those of the user. `usage`: what `mkfs.xfs` prints without arguments.
pub(crate) fn arguments(filesystem: FileSystem, usage: &str, given: &[String]) -> Vec<String> {
    let is_given = |text: &str| given.iter().any(|word| word.contains(text));
    match filesystem {
        // With `-t`, the user has chosen another set.
        FileSystem::Ext4 if given.iter().any(|word| word.starts_with("-t")) => Vec::new(),
        FileSystem::Ext4 => vec!["-O".to_owned(), EXT4.to_owned()],
        FileSystem::Xfs => {
            // Version 5.10 misspells one key in this text.
            let usage = usage.replace("inobtcnt", "inobtcount");
            // It refuses a key that it does not know or gets twice, and a feature whose base is turned off.
            let lacks_base = is_given("crc=0") || is_given("finobt=0");
            let fits = |(_, key, value): &(_, &str, u8)| {
                usage.contains(&format!("{key}=")) && !is_given(key) && (*value == 0 || !lacks_base)
            };
            let fixed = XFS.into_iter().filter(fits);
            fixed.flat_map(|(flag, key, value)| [flag.to_owned(), format!("{key}={value}")]).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xfs_gets_only_the_keys_that_its_tool_knows_and_the_user_has_left_open() {
        let made = |usage, given: &str| {
            arguments(FileSystem::Xfs, usage, &Vec::from_iter(given.split(' ').map(str::to_owned))).join(" ")
        };
        let (old, new) = ("rmapbt=0|1 inobtcnt=0|1,bigtime=0|1", "rmapbt=0|1 bigtime=0|1 nrext64=0|1 parent=0|1");
        assert_eq!(made(old, ""), "-m bigtime=1 -m inobtcount=1 -m rmapbt=0");
        assert_eq!(made(new, "-m rmapbt=1"), "-m bigtime=1 -i nrext64=0 -n parent=0");
        assert_eq!(made(old, "-m crc=0"), "-m rmapbt=0");
    }
}
