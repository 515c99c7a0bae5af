//! The table of hosts, as people save it: ScaleIO's columns, in any order, with whatever separates them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use csv::StringRecord;
use mdm_net::small_file;

use crate::rows::{Row, rows};

/// What separates columns.
const SEPARATORS: [u8; 4] = *b",;\t|";

/// What a name in the system may have.
pub const NAME_BYTES_MAX: usize = 31;

/// Where disks go if their row does not say.
pub const DOMAIN_DEFAULT: &str = "domain1";
pub const POOL_DEFAULT: &str = "pool1";

/// The limits of a system: data server processes, the disks of each, and data clients.
pub const SERVERS_MAX: usize = 1024;
const DEVICES_MAX: usize = 64;
const CLIENTS_MAX: usize = 8192;
/// What `scli storage-pool set --erasure-coding` takes.
const CODINGS: [&str; 8] = ["off", "auto", "2+1", "3+1", "4+1", "2+2", "3+2", "4+2"];
/// So many wrong rows are named.
const WRONG_MAX: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Column {
    Address,
    User,
    Password,
    Name,
    Manager,
    Server,
    Devices,
    Count,
    Domain,
    Zone,
    FaultSet,
    Pool,
    Copies,
    Coding,
    Client,
    Target,
    Docker,
    Replicator,
    Proxmox,
}

/// What columns are called, without blanks, signs and capitals.
const COLUMNS: [(&str, Column); 40] = [
    ("ips", Column::Address),
    ("ip", Column::Address),
    ("address", Column::Address),
    ("host", Column::Address),
    ("mdmmgmtip", Column::Address),
    ("username", Column::User),
    ("user", Column::User),
    ("password", Column::Password),
    ("name", Column::Name),
    ("hostname", Column::Name),
    ("sdsname", Column::Name),
    ("ismdmtb", Column::Manager),
    ("ismdm", Column::Manager),
    ("mdm", Column::Manager),
    ("issds", Column::Server),
    ("sds", Column::Server),
    ("sdsdevicelist", Column::Devices),
    ("devices", Column::Devices),
    ("sdscount", Column::Count),
    ("protectiondomain", Column::Domain),
    ("zone", Column::Zone),
    ("room", Column::Zone),
    ("site", Column::Zone),
    ("faultset", Column::FaultSet),
    ("storagepool", Column::Pool),
    ("storagepoollist", Column::Pool),
    ("pool", Column::Pool),
    ("copies", Column::Copies),
    ("erasurecoding", Column::Coding),
    ("issdc", Column::Client),
    ("sdc", Column::Client),
    ("issdt", Column::Target),
    ("sdt", Column::Target),
    ("isdocker", Column::Docker),
    ("docker", Column::Docker),
    ("isreplicator", Column::Replicator),
    ("replicator", Column::Replicator),
    ("issdr", Column::Replicator),
    ("isproxmox", Column::Proxmox),
    ("proxmox", Column::Proxmox),
];

/// A member of the metadata manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    /// It takes commands.
    Full,
    /// It votes.
    TieBreaker,
}

/// What a host gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its protection domain.
    pub domain: String,
    pub fault_set: Option<String>,
    /// The pool of its devices.
    pub pool: String,
    /// The copies of that pool, if it is new. `None`: the default.
    pub copies: Option<u8>,
    /// The erasure coding of that pool. `None`: as it is.
    pub coding: Option<String>,
    /// Their paths.
    pub devices: Vec<String>,
    /// How many data servers have them; if it is not said, the host's processors decide.
    pub count: Option<u16>,
}

/// A host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its row in the table, from 1.
    pub row: usize,
    /// Where ssh and the others reach it: an IP address or a host name.
    pub address: String,
    /// As whom to log in.
    pub user: String,
    /// His password, where ssh has no key.
    pub password: Option<String>,
    /// What it is to be called; else its host name.
    pub name: Option<String>,
    /// The room or site with which it can fail.
    pub zone: Option<String>,
    /// Whether it is a metadata manager.
    pub manager: Option<Manager>,
    /// Whether it gives disks.
    pub server: Option<Server>,
    /// Whether it uses volumes.
    pub is_client: bool,
    /// Whether it serves volumes to NVMe hosts.
    pub is_target: bool,
    /// Whether its containers use volumes.
    pub is_docker: bool,
    /// Whether it carries volumes to other systems.
    pub is_replicator: bool,
    /// Whether it is a node of Proxmox VE, whose guests use volumes.
    pub is_proxmox: bool,
}

impl Node {
    /// Its address as a URL has it.
    pub fn host(&self) -> String {
        if self.address.contains(':') { format!("[{}]", self.address) } else { self.address.clone() }
    }

    /// A port of it, where others reach it.
    pub fn at(&self, port: u16) -> String {
        format!("{}:{port}", self.host())
    }

    /// True if it is known by a name, which may stand for several addresses.
    pub fn is_named(&self) -> bool {
        self.address.parse::<IpAddr>().is_err()
    }

    /// True if it gets a data client. The plugins need one too.
    pub fn has_client(&self) -> bool {
        self.is_client || self.is_docker || self.is_proxmox
    }

    /// True if both get daemons of one kind, whose names must differ.
    pub fn does_as(&self, other: &Self) -> bool {
        self.manager.is_some() && other.manager.is_some()
            || self.server.is_some() && other.server.is_some()
            || self.has_client() && other.has_client()
            || self.is_replicator && other.is_replicator
            || self.is_target && other.is_target
    }
}

/// A table.
#[derive(Debug)]
pub struct Plan {
    pub nodes: Vec<Node>,
    /// Titles of columns that mean nothing here. One may be misspelled.
    pub unused: Vec<String>,
    /// What rows say without effect, each with its row.
    pub ignored: Vec<String>,
}

/// Reads a table; or says all that is wrong with it.
pub fn read(bytes: &[u8]) -> Result<Plan, Vec<String>> {
    let text = small_file::decode_lossy(bytes);
    if text.contains('\0') {
        return Err(vec![format!("row 1 {}", small_file::NOT_VALID)]);
    }
    let tables = SEPARATORS.iter().map(|separator| rows(&text, *separator));
    // The row that names most columns is the header; a title may stand above it.
    let headers = tables.flat_map(|rows| {
        let known = |(at, row): (usize, &Row<'_>)| (row.cells.iter().filter_map(column).count(), at);
        let best = rows.iter().enumerate().map(known).max_by_key(|(count, at)| (*count, usize::MAX - at));
        best.map(|(count, at)| (count, at, rows))
    });
    let Some((_, at, rows)) = headers.max_by_key(|(count, ..)| *count).filter(|(count, ..)| *count >= 2) else {
        return Err(vec![
            "no header row found; it must name the columns, such as: IPs, Is MDM/TB, Is SDS, SDS Device List, Is SDC"
                .into(),
        ]);
    };
    let columns: Vec<Option<Column>> = rows[at].cells.iter().map(column).collect();
    let (mut nodes, mut wrong): (Vec<Node>, Vec<String>) = (Vec::new(), Vec::new());
    let (mut ignored, mut addresses) = (Vec::new(), BTreeSet::new());
    // A table that was copied from the manual has a rule below its header.
    let has_content = |cell: &str| !cell.trim_matches(['-', ':']).is_empty();
    for row in rows[at + 1..].iter().filter(|row| row.cells.iter().any(has_content)) {
        let (number, mut notes) = (row.number, Vec::new());
        match check_titles(&rows[at].cells, &row.cells).and_then(|()| node(row, &columns, &mut notes)) {
            Ok(node) if !addresses.insert(node.address.clone()) => {
                wrong.push(format!("row {number}: {} is listed twice", node.address));
            }
            Ok(node) => nodes.push(node),
            Err(error) => wrong.push(format!("row {number}: {error}")),
        }
        ignored.extend(notes.iter().map(|note| format!("row {number}: {note}")));
    }
    if wrong.len() > WRONG_MAX {
        let more = wrong.split_off(WRONG_MAX).len();
        wrong.push(format!("{more} more rows are wrong"));
    }
    wrong.extend(beyond_limits(&nodes));
    wrong.extend(codings(&nodes).err());
    wrong.extend(crate::copies::chosen(&nodes).err());
    wrong.extend(crate::zones::check(&nodes).err());
    let managers = nodes.iter().filter(|node| node.manager.is_some()).count();
    if wrong.is_empty() && ![1, 3, 5].contains(&managers) {
        wrong.push(format!("{managers} hosts are metadata managers: a system needs 1, 3 or 5"));
    }
    let unused = rows[at].cells.iter().filter(|title| !title.is_empty() && column(title).is_none()).map(str::to_owned);
    if wrong.is_empty() { Ok(Plan { nodes, unused: unused.collect(), ignored }) } else { Err(wrong) }
}

/// The erasure coding of each pool that has one in the table, by the names of its domain and of itself.
pub fn codings<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Result<BTreeMap<[&'a str; 2], &'a str>, String> {
    let mut all = BTreeMap::new();
    for (row, server) in nodes.into_iter().filter_map(|node| Some((node.row, node.server.as_ref()?))) {
        let Some(coding) = server.coding.as_deref() else { continue };
        if let Some(other) = all.insert([&*server.domain, &*server.pool], coding).filter(|other| *other != coding) {
            let pool = &server.pool;
            return Err(format!("row {row}: Erasure Coding is {coding}, but an earlier row has {other} for {pool}"));
        }
    }
    Ok(all)
}

fn beyond_limits(nodes: &[Node]) -> impl Iterator<Item = String> {
    let servers = nodes.iter().filter_map(|node| node.server.as_ref());
    let counts = [
        ("data servers", servers.map(|server| server.count.map_or(1, usize::from)).sum(), SERVERS_MAX),
        ("data clients", nodes.iter().filter(|node| node.has_client()).count(), CLIENTS_MAX),
        ("hosts", nodes.len(), SERVERS_MAX + CLIENTS_MAX),
    ];
    let beyond = counts.into_iter().filter(|(_, count, most)| count > most).take(1);
    beyond.map(|(what, count, most)| format!("the table has {count} {what}, but a system has at most {most}"))
}

/// An address in its usual form, so that one host is not taken for two.
fn address(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    let is_name = bare.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) && !bare.starts_with('-');
    // Digits and dots alone are an IP address with a mistake.
    let is_number = bare.chars().all(|c| c.is_ascii_digit() || c == '.');
    if is_name && !is_number {
        Ok(bare.to_lowercase())
    } else {
        Err(format!("'{text}' is neither an IP address nor a host name"))
    }
}

/// An account, as directories have them: `anna@corp.example`, `CORP\anna`.
fn account(text: Option<String>) -> Result<String, String> {
    match text {
        None => Ok("root".to_owned()),
        Some(name) if name.starts_with('-') || name.contains(char::is_control) => {
            Err(format!("'{}' is not a valid user name", name.escape_debug()))
        }
        Some(name) => Ok(name),
    }
}

fn column(title: &str) -> Option<Column> {
    let plain: String = title.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_lowercase();
    COLUMNS.iter().find(|(name, _)| *name == plain).map(|(_, column)| *column)
}

/// Refuses a value under no title. Usually a list has lost its quotes, and has shifted the cells after it.
fn check_titles(titles: &StringRecord, cells: &StringRecord) -> Result<(), String> {
    let has_no_title = |at: &usize| titles.get(*at).is_none_or(str::is_empty) && !cells[*at].is_empty();
    // The value is not repeated: it may be a password.
    match (0..cells.len()).find(has_no_title) {
        Some(at) => Err(format!(
            "column {} has a value but no title: put a list of disks in quotes, or give the column a title",
            at + 1
        )),
        None => Ok(()),
    }
}

/// `notes` gets what the row says without effect.
fn node(row: &Row<'_>, columns: &[Option<Column>], notes: &mut Vec<String>) -> Result<Node, String> {
    let cells = &row.cells;
    if let Some(at) =
        columns.iter().zip(cells).position(|(column, cell)| column.is_some() && small_file::is_invalid(cell))
    {
        return Err(format!("column {} {}", at + 1, small_file::NOT_VALID));
    }
    let filled = || columns.iter().zip(cells).enumerate().filter(|(_, (_, cell))| !cell.is_empty());
    let all = |wanted: Column| filled().filter(move |(_, (column, _))| **column == Some(wanted));
    let text = |wanted: Column| all(wanted).next().map(|(_, (_, cell))| cell.to_owned());
    let several = |wanted: Column| -> Vec<String> {
        let parts = all(wanted).flat_map(|(_, (_, cell))| cell.split(|c: char| c.is_whitespace() || ",;".contains(c)));
        let mut seen = BTreeSet::new();
        parts.filter(|part| !part.is_empty() && seen.insert(*part)).map(str::to_owned).collect()
    };
    for (at, (column, cell)) in filled() {
        let single = column.filter(|column| ![Column::Address, Column::Devices].contains(column));
        if let Some((first, _)) = single.and_then(|column| all(column).next()).filter(|(_, (_, first))| *first != cell)
        {
            notes.push(format!("ignoring column {}: column {} has the same meaning, and is used", at + 1, first + 1));
        }
        if column.is_none() && cell.starts_with("/dev/") {
            notes.push(format!("ignoring {cell} in column {}: disks belong in SDS Device List", at + 1));
        }
    }
    let is_plain = |text: &String| {
        text.chars().all(|c| c.is_ascii_alphanumeric() || "=+/._-".contains(c)) && !text.starts_with('-')
    };
    let name = |wanted: Column, otherwise: &str| match text(wanted) {
        Some(name) if name.len() > NAME_BYTES_MAX || !is_plain(&name) => {
            Err(format!("'{name}' is not a valid name: use up to 31 letters, digits and = + / . _ -"))
        }
        Some(name) => Ok(name),
        None => Ok(otherwise.to_owned()),
    };
    let addresses = several(Column::Address);
    let (first, others) = addresses.split_first().ok_or("the address is missing")?;
    let address = address(first)?;
    if !others.is_empty() {
        notes
            .push(format!("ignoring {}: the installer uses only a host's first address, {address}", others.join(", ")));
    }
    let manager = match text(Column::Manager).unwrap_or_default().to_lowercase().as_str() {
        "primary" | "secondary" | "master" | "slave" | "manager" => Some(Manager::Full),
        "tb" | "tie-breaker" | "tiebreaker" => Some(Manager::TieBreaker),
        other => is_yes(other)?.then_some(Manager::Full),
    };
    let is_server = is_yes(&text(Column::Server).unwrap_or_default())?;
    let devices = several(Column::Devices);
    if let Some(path) = devices.iter().find(|path| !is_path(path)) {
        return Err(format!("'{path}' is not the path of a disk, such as /dev/sdb"));
    }
    if is_server && devices.is_empty() {
        return Err("a data server needs a disk: name it in SDS Device List".to_owned());
    }
    if !is_server && !devices.is_empty() {
        if text(Column::Server).is_none() {
            return Err(format!("Is SDS is empty: write yes to use {}, or no to leave them out", devices.join(", ")));
        }
        notes.push(format!("ignoring {}: Is SDS says no", devices.join(", ")));
    }
    let count = match text(Column::Count).map(|text| (text.parse(), text)) {
        None => None,
        Some((Ok(count), _)) if count > 0 && usize::from(count) <= devices.len().max(1) => Some(count),
        Some((_, text)) => return Err(format!("SDS Count is '{text}': use a number from 1 to the number of disks")),
    };
    if let Some(count) = count.filter(|count| is_server && devices.len() > usize::from(*count) * DEVICES_MAX) {
        return Err(format!("SDS Count is {count}, but a data server has at most {DEVICES_MAX} disks"));
    }
    let coding = text(Column::Coding).map(|text| text.to_lowercase().replace(' ', ""));
    if let Some(text) = coding.as_ref().filter(|text| !CODINGS.contains(&text.as_str())) {
        return Err(format!("Erasure Coding is '{text}': use one of {}", CODINGS.join(", ")));
    }
    if coding.is_some() && !is_server {
        notes.push("ignoring Erasure Coding: the host is no data server".to_owned());
    }
    let copies = match text(Column::Copies).map(|text| (text.parse(), text)) {
        None => None,
        Some((Ok(copies @ 2..=4), _)) => Some(copies),
        Some((_, text)) => return Err(format!("Copies is '{text}': use 2, 3 or 4")),
    };
    if copies.is_some() && !is_server {
        notes.push("ignoring Copies: the host is no data server".to_owned());
    }
    let fault_set = name(Column::FaultSet, "")?;
    let server = Server {
        domain: name(Column::Domain, DOMAIN_DEFAULT)?,
        fault_set: (!fault_set.is_empty()).then_some(fault_set),
        pool: name(Column::Pool, POOL_DEFAULT)?,
        copies,
        coding,
        devices,
        count,
    };
    let own_name = name(Column::Name, "")?;
    let password = all(Column::Password).next().map(|(at, _)| row.password(at)).transpose()?;
    let mut node = Node {
        row: row.number,
        address,
        user: account(text(Column::User))?,
        password,
        name: (!own_name.is_empty()).then_some(own_name),
        zone: Some(name(Column::Zone, "")?).filter(|zone| !zone.is_empty()),
        manager,
        server: is_server.then_some(server),
        is_client: is_yes(&text(Column::Client).unwrap_or_default())?,
        is_target: is_yes(&text(Column::Target).unwrap_or_default())?,
        is_docker: is_yes(&text(Column::Docker).unwrap_or_default())?,
        is_replicator: is_yes(&text(Column::Replicator).unwrap_or_default())?,
        is_proxmox: is_yes(&text(Column::Proxmox).unwrap_or_default())?,
    };
    if node.manager.is_none() && !is_server && !node.has_client() && node.zone.take().is_some() {
        notes.push("ignoring Zone: the host has no metadata manager, data server or data client".to_owned());
    }
    Ok(node)
}

/// True if a table can name this disk. The signs are those that udev leaves as they are, in names below /dev/disk.
pub fn is_path(path: &str) -> bool {
    path.starts_with('/') && path.chars().all(|c| c.is_ascii_alphanumeric() || "=+/._-:@#".contains(c))
}

fn is_yes(text: &str) -> Result<bool, String> {
    match text.to_lowercase().as_str() {
        "yes" | "y" | "true" | "x" | "1" => Ok(true),
        "" | "no" | "n" | "false" | "0" | "-" => Ok(false),
        other => Err(format!("'{other}': write yes or no")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "IPs,Password,Operating System,Is MDM/TB,Is SDS,SDS Device List,Is SDC
10.0.0.1,,linux,Primary,Yes,\"/dev/sdb,/dev/sdc\",Yes
10.0.0.2,,linux,Secondary,Yes,/dev/sdb,Yes
10.0.0.3,secret,linux,TB,No,,No
";

    #[test]
    fn a_table_is_the_same_however_it_was_saved() {
        let Plan { nodes, unused, .. } = read(TABLE.as_bytes()).unwrap();
        assert_eq!(unused, ["Operating System"]);
        assert_eq!(nodes[0].server.as_ref().unwrap().devices, ["/dev/sdb", "/dev/sdc"]);
        let managers: Vec<_> = nodes.iter().map(|node| node.manager).collect();
        assert_eq!(managers, [Some(Manager::Full), Some(Manager::Full), Some(Manager::TieBreaker)]);
        assert_eq!((nodes[2].password.as_deref(), nodes[2].is_client), (Some("secret"), false));
        let semicolons = TABLE.replace("\"/dev/sdb,/dev/sdc\"", "/dev/sdb /dev/sdc").replace(',', ";");
        let wide: Vec<u8> = TABLE.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let variants: [Vec<u8>; 6] = [
            semicolons.clone().into_bytes(),
            semicolons.replace(';', "\t").into_bytes(),
            [b"\xef\xbb\xbf".as_slice(), TABLE.as_bytes()].concat(),
            [b"\xff\xfe".as_slice(), &wide].concat(),
            TABLE.replace('\n', "\r\n").into_bytes(),
            TABLE.replace("IPs,Password", "ips , PASSWORD").into_bytes(),
        ];
        for variant in variants {
            assert_eq!(read(&variant).unwrap().nodes, nodes, "{}", String::from_utf8_lossy(&variant));
        }
        let titled = format!("Our cluster in B\u{fc}hl,,\n\n{}", TABLE.replace("10.0.0.2", ",,,,\n10.0.0.2"));
        let latin = Vec::from_iter(titled.chars().map(|letter| u8::try_from(letter).unwrap()));
        let strip = |nodes: Vec<Node>| nodes.into_iter().map(|node| Node { row: 0, ..node }).collect::<Vec<_>>();
        assert_eq!(strip(read(&latin).unwrap().nodes), strip(nodes.clone()));
        let lines = semicolons.lines().map(|line| format!("| {} |\n", line.replace(';', " | ")));
        let markdown = String::from_iter(lines).replacen('\n', "\n|---|:---|---|\n", 1);
        assert_eq!(strip(read(markdown.as_bytes()).unwrap().nodes), strip(nodes));
    }

    #[test]
    fn all_that_is_wrong_is_said_beside_its_row() {
        let wrong = TABLE.replace("10.0.0.2", "10.0.0.1").replace("TB,No", "perhaps,No");
        let said = read(wrong.as_bytes()).unwrap_err();
        assert_eq!(said.len(), 2, "{said:?}");
        assert!(
            said[0].starts_with("row 3: 10.0.0.1 is listed twice") && said[1].starts_with("row 4: 'perhaps'"),
            "{said:?}"
        );
        let named = "IPs,Name,MDM,SDS,Devices,Fault Sets\n1.1.1.1,h1,yes,yes,/dev/sdb,rack1\n1.1.1.2,h2,,yes,/dev/sdb /dev/sdb,\n1.1.1.3,h1,,,,\n";
        let plan = read(named.as_bytes()).unwrap();
        assert_eq!(plan.unused, ["Fault Sets"], "it may be misspelled");
        assert_eq!(plan.nodes[1].server.as_ref().unwrap().devices, ["/dev/sdb"], "named twice");
        let said = read(TABLE.replace(",TB,", ",,").as_bytes()).unwrap_err();
        assert!(said[0].contains("2 hosts are metadata managers"), "{said:?}");
        assert!(read(b"what,ever\n1,2\n").unwrap_err()[0].contains("no header row found"));
        for bad in ["-oProxyCommand=x", "10.0.0.1'", "$(id)", "10.0.0.300", "fe80::1%eth0"] {
            assert!(read(TABLE.replace("10.0.0.3", bad).as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn no_disk_or_address_is_dropped_without_a_word() {
        let plan = |more_titles: &str, row: &str| read(format!("IPs,MDM,SDS,Devices{more_titles}\n{row}\n").as_bytes());
        let two_columns = plan(",SDS Device List", "10.0.0.1,yes,yes,/dev/sdb,/dev/sdd").unwrap();
        assert_eq!(two_columns.nodes[0].server.as_ref().unwrap().devices, ["/dev/sdb", "/dev/sdd"]);
        assert!(two_columns.ignored.is_empty());
        for (more_titles, row, refusal) in [
            ("", "10.0.0.1,yes,yes,/dev/sdb,/dev/sdd", "row 2: column 5 has a value but no title"),
            (",,", "10.0.0.1,yes,yes,/dev/sdb,/dev/sdd,", "row 2: column 5 has a value but no title"),
            ("", "10.0.0.1,yes,,/dev/sdb", "row 2: Is SDS is empty"),
        ] {
            assert!(plan(more_titles, row).unwrap_err()[0].starts_with(refusal), "{row}");
        }
        for (more_titles, row, note) in [
            ("", "10.0.0.1,yes,no,/dev/sdb", "row 2: ignoring /dev/sdb"),
            (",Remark", "10.0.0.1,yes,yes,/dev/sdb,/dev/sdd", "row 2: ignoring /dev/sdd"),
            ("", "\"10.0.0.1,10.0.1.1\",yes,yes,/dev/sdb", "row 2: ignoring 10.0.1.1"),
            (",MDM Mgmt IP", "10.0.0.1,yes,yes,/dev/sdb,10.0.1.1", "row 2: ignoring 10.0.1.1"),
            (",Pool,Storage Pool", "10.0.0.1,yes,yes,/dev/sdb,fast,slow", "row 2: ignoring column 6"),
        ] {
            assert!(plan(more_titles, row).unwrap().ignored[0].starts_with(note), "{row}");
        }
    }

    #[test]
    fn the_rows_of_a_pool_name_one_erasure_coding_or_none() {
        let table = |first: &str, second: &str| {
            let rows = format!("10.0.0.1,yes,yes,/dev/sdb,{first}\n10.0.0.2,,yes,/dev/sdb,{second}\n");
            read(format!("IPs,MDM,SDS,Devices,Erasure Coding,Pool\n{rows}").as_bytes())
        };
        let named = |first, second| {
            Vec::from_iter(codings(&table(first, second).unwrap().nodes).unwrap().into_values().map(str::to_owned))
        };
        assert!(named("", "").is_empty());
        assert_eq!(named("", "4 + 1"), ["4+1"]);
        assert_eq!(named("Auto", "off,slow"), ["auto", "off"]);
        assert!(table("auto", "2+1").unwrap_err()[0].starts_with("row 3: Erasure Coding is 2+1, but"));
        assert!(table("yes", "").unwrap_err()[0].starts_with("row 2: Erasure Coding is 'yes'"));
    }

    #[test]
    fn a_table_beyond_the_limits_of_a_system_is_refused_in_a_few_lines() {
        let table = |count: usize, rest: &str| {
            let rows = (1..count).map(|number| format!("host{number},,{rest}\n"));
            read(format!("IPs,MDM,SDS,Devices,SDC\nfirst,yes,{rest}\n{}", String::from_iter(rows)).as_bytes())
        };
        assert_eq!(table(1024, "yes,/dev/sdb,").unwrap().nodes[1023].row, 1025);
        assert!(table(1025, "yes,/dev/sdb,").unwrap_err()[0].contains("1025 data servers"));
        assert!(table(50_000, ",,yes").unwrap_err()[0].contains("50000 data clients"));
        assert_eq!(table(1000, "perhaps,,").unwrap_err().len(), WRONG_MAX + 1);
    }

    /// The only row of a table.
    fn only(row: &str) -> Result<Node, Vec<String>> {
        let table = format!("IPs;Username;Password;MDM;SDS;Devices\n{row}\n");
        read(table.as_bytes()).map(|plan| plan.nodes[0].clone())
    }

    #[test]
    fn a_host_is_known_by_any_kind_of_address() {
        for (text, address, host) in [
            ("10.0.0.1", "10.0.0.1", "10.0.0.1"),
            ("FD00:0:0::1", "fd00::1", "[fd00::1]"),
            ("[fd00::1]", "fd00::1", "[fd00::1]"),
            ("Storage_1.example.org", "storage_1.example.org", "storage_1.example.org"),
        ] {
            let node = only(&format!("{text};;;yes;;")).unwrap();
            assert_eq!((node.address.as_str(), node.host().as_str()), (address, host));
            assert_eq!(node.at(6611), format!("{host}:6611"));
        }
    }

    #[test]
    fn the_account_and_the_password_are_those_of_the_table() {
        for user in ["anna@corp.example", "CORP\\anna", "j\u{fc}rgen", "svc ashlar"] {
            let node = only(&format!("10.0.0.1;{user};5 \u{20ac} \u{201e}x\u{201c};yes;;")).unwrap();
            assert_eq!((node.user.as_str(), node.password.as_deref()), (user, Some("5 \u{20ac} \u{201e}x\u{201c}")));
        }
        assert!(only("10.0.0.1;-oProxyCommand=x;;yes;;").unwrap_err()[0].contains("is not a valid user name"));
    }

    #[test]
    fn a_used_cell_in_another_encoding_is_refused_and_never_guessed() {
        // `Hasło123` in Windows-1250, and `пароль` in Windows-1251.
        for password in [b"Has\xb3o123".as_slice(), b"\xef\xe0\xf0\xee\xeb\xfc"] {
            let table =
                |title: &[u8]| read(&[b"IPs;MDM;", title, b"\r\n\r\n10.0.0.1;yes;", password, b"\r\n"].concat());
            assert_eq!(table(b"Password").unwrap_err(), ["row 3: column 3 is not valid text: save the file as UTF-8"]);
            assert!(table(b"Remark").is_ok());
        }
        assert!(read(b"I\0P\0s\0").unwrap_err()[0].contains("save the file as UTF-8"));
    }

    #[test]
    fn blanks_at_the_ends_of_a_password_are_kept_in_quotes_and_never_dropped_by_a_guess() {
        let password = |row| only(row).map(|node| node.password.unwrap());
        assert_eq!(password(r#"10.0.0.1;;" a ""b"" ";yes;;"#).unwrap(), r#" a "b" "#);
        assert_eq!(password("10.0.0.1; root; secret; yes;;").unwrap(), "secret", "all cells are padded");
        for row in ["10.0.0.1;;secret ;yes;;", "10.0.0.1;;secret ;yes;yes;/dev/sdb ", r#"10.0.0.1; root; " a "; yes;;"#]
        {
            assert!(password(row).unwrap_err()[0].starts_with("row 2: the password begins or ends"), "{row}");
        }
    }

    #[test]
    fn disks_are_read_as_udev_and_spreadsheets_write_them() {
        let row = "10.0.0.1;;;yes;yes;\"/dev/disk/by-path/pci-0000:00:1f.2-ata-1\n/dev/sdb, /dev/sdc\"";
        let devices = only(row).unwrap().server.unwrap().devices;
        assert_eq!(devices, ["/dev/disk/by-path/pci-0000:00:1f.2-ata-1", "/dev/sdb", "/dev/sdc"]);
        assert!(only("10.0.0.1;;;yes;yes;/dev/$(id)").is_err());
    }
}
