//! A program that holds a lock on a file of a share, and appends numbered lines with `fsync`.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

const PACE: Duration = Duration::from_millis(250);

/// After each line, `progress` gets its number and how many milliseconds it took. An error ends up there too.
pub fn run(file: &Path, progress: &Path) -> anyhow::Result<()> {
    let mut progress = File::options().create(true).append(true).open(progress)?;
    append(file, &mut progress).or_else(|error| writeln!(progress, "failed: {error}").and(Err(error)))?;
    Ok(())
}

fn append(path: &Path, progress: &mut File) -> std::io::Result<()> {
    let mut file = File::options().create(true).read(true).append(true).open(path)?;
    file.lock()?;
    let mut earlier = String::new();
    file.read_to_string(&mut earlier)?;
    for number in earlier.lines().count() + 1.. {
        let began = Instant::now();
        file.write_all(format!("{number}\n").as_bytes())?;
        file.sync_all()?;
        progress.write_all(format!("{number} {}\n", began.elapsed().as_millis()).as_bytes())?;
        progress.sync_data()?;
        std::thread::sleep(PACE);
    }
    Ok(())
}
