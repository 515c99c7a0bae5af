//! A volume plugin of another maker, as small as Docker allows. Its files are visible only while it has them mounted, and it
//! deletes them with their volume.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::host::Host;

/// Starts the driver `other`. It serves until the tests end, because an engine waits for every driver that it has ever used.
pub fn start(host: &Host) -> anyhow::Result<()> {
    let listener = UnixListener::bind(host.path("/run/docker/plugins/other.sock"))?;
    let mut driver = Driver { folder: host.home().join("other"), mounts: BTreeSet::new() };
    std::fs::create_dir(&driver.folder)?;
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            if let Err(error) = stream.map_err(anyhow::Error::from).and_then(|stream| driver.serve(&stream)) {
                eprintln!("docker: the other driver: {error:#}");
            }
        }
    });
    Ok(())
}

struct Driver {
    folder: PathBuf,
    /// Volumes with the ids of their mounts.
    mounts: BTreeSet<(String, String)>,
}

impl Driver {
    fn serve(&mut self, mut stream: &UnixStream) -> anyhow::Result<()> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let request = serde_json::from_slice(&body).unwrap_or_default();
        let response = self.respond(head.split(' ').nth(1).unwrap_or_default(), &request)?.to_string();
        Ok(write!(
            stream,
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{response}",
            response.len()
        )?)
    }

    fn respond(&mut self, endpoint: &str, request: &Value) -> anyhow::Result<Value> {
        let text = |key: &str| request[key].as_str().unwrap_or_default().to_owned();
        let (name, own) = (text("Name"), self.folder.join(text("Name")));
        let (stored, mounted) = (own.join("stored"), own.join("mounted"));
        let move_if_there = |from: &Path, to: &Path| if from.exists() { std::fs::rename(from, to) } else { Ok(()) };
        match endpoint.trim_start_matches("/VolumeDriver.") {
            "/Plugin.Activate" => return Ok(json!({ "Implements": ["VolumeDriver"] })),
            "Get" if own.exists() => return Ok(json!({ "Volume": { "Name": name } })),
            "Get" => return Ok(json!({ "Err": "no such volume" })),
            "Create" => std::fs::create_dir_all(stored)?,
            "Remove" => std::fs::remove_dir_all(own)?,
            "Mount" => {
                self.mounts.insert((name, text("ID")));
                move_if_there(&stored, &mounted)?;
                return Ok(json!({ "Mountpoint": mounted }));
            }
            "Unmount" => {
                self.mounts.remove(&(name.clone(), text("ID")));
                if self.mounts.iter().all(|(other, _)| *other != name) {
                    move_if_there(&mounted, &stored)?;
                }
            }
            _ => {}
        }
        Ok(json!({}))
    }
}
