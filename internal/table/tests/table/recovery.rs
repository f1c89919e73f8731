//! After a crash or damage the table has all durable data, or reports the loss.

use std::env;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::fixture::{CHILD, Model, contents, copy, open, put, second_process, small_table};
use unanimo_table::{Batch, MAX_KEY_BYTES, MAX_VALUE_BYTES, Table};

#[test]
fn no_side_files_at_the_limits() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("table");
    let table = open(&directory).table;
    let mut model = Model::new();
    // Creates the largest possible leaves and index pages: long values, and long keys that differ in their
    // first bytes, so that they share no prefix. The second round changes all of them.
    for round in 0..2_u8 {
        for number in 0..600_u32 {
            let mut key = number.wrapping_mul(0x9E37_79B1).to_be_bytes().to_vec();
            key.resize(MAX_KEY_BYTES, number as u8);
            let value = vec![round.wrapping_add(number as u8); MAX_VALUE_BYTES];
            put(&table, key.clone(), value.clone());
            model.insert(key, value);
        }
        table.checkpoint().unwrap();
        assert_eq!(fs::read_dir(directory.join("blobs")).unwrap().count(), 0);
    }
    drop(table);
    let opened = open(&directory);
    assert_eq!(opened.set_aside, None);
    assert!(contents(&opened.table) == model);
}

#[test]
fn the_image_of_a_running_table_has_its_last_checkpoint() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("table");
    let table = open(&directory).table;
    // The contents after each batch, oldest first, and the index of the last durable one.
    let mut states = vec![contents(&table)];
    let mut durable = 0;
    for number in 0..120_u32 {
        put(&table, (number % 40).to_be_bytes(), vec![number as u8; 3000]);
        states.push(contents(&table));
        put(&table, "last", number.to_be_bytes());
        states.push(contents(&table));
        if number % 3 == 0 {
            table.checkpoint().unwrap();
            durable = states.len() - 1;
        }
        if number % 20 == 1 {
            let image = parent.path().join(format!("image-{number}"));
            copy(&directory, &image);
            let opened = open(&image);
            assert_eq!(opened.set_aside, None);
            let found = contents(&opened.table);
            assert!(
                states[durable..].contains(&found),
                "not a state since the checkpoint, image {number}"
            );
        }
    }
}

#[test]
fn a_killed_process_loses_no_checkpoint() {
    if let Some(directory) = env::var_os(CHILD) {
        let table = open(directory.as_ref()).table;
        let first = contents(&table).len() as u64 / 2;
        for number in first..u64::MAX {
            let mut batch = Batch::new();
            batch.put(
                [b"a", number.to_be_bytes().as_slice()].concat(),
                vec![number as u8; 500],
            );
            batch.put(
                [b"b", number.to_be_bytes().as_slice()].concat(),
                vec![number as u8; 500],
            );
            table.apply(batch).unwrap();
            if number % 4 == 0 {
                table.checkpoint().unwrap();
                println!("\ndurable {number}");
            }
        }
    }
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("table");
    for round in 1..=5_u64 {
        let mut child = second_process("recovery::a_killed_process_loses_no_checkpoint", &directory);
        let announced = |line: String| {
            line.strip_prefix("durable ")
                .map(|number| number.parse::<u64>().unwrap())
        };
        let lines = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok);
        let mut lines = lines.filter_map(announced);
        lines.by_ref().find(|number| *number >= round * 100).unwrap();
        child.kill().unwrap();
        // Drains the pipe, because the child may have announced more durable batches before it was killed.
        let announced = lines.last().unwrap_or(round * 100);
        child.wait().unwrap();
        let opened = open(&directory);
        assert_eq!(opened.set_aside, None);
        let found = contents(&opened.table);
        let complete = found.len() as u64 / 2;
        assert!(
            complete > announced,
            "checkpoint lost: {announced} reported durable, {complete} recovered"
        );
        for number in 0..complete {
            for name in [b"a", b"b"] {
                let key = [name, number.to_be_bytes().as_slice()].concat();
                assert_eq!(found[&key], vec![number as u8; 500]);
            }
        }
    }
}

#[test]
fn a_damaged_table_is_reported_until_it_is_rebuilt() {
    let parent = tempfile::tempdir().unwrap();
    let directory = small_table(parent.path());
    let damage = || {
        File::options()
            .write(true)
            .open(directory.join("db"))
            .unwrap()
            .set_len(10)
            .unwrap()
    };
    let aside = |number| Some(parent.path().join(format!("table.damaged-{number}")));
    damage();
    let opened = open(&directory);
    assert_eq!(opened.set_aside, aside(1));
    assert!(
        aside(1).unwrap().join("db").exists(),
        "a set-aside database was deleted"
    );
    assert_eq!(contents(&opened.table).len(), 0);
    put(&opened.table, "a", "half of it");
    drop(opened);
    let opened = open(&directory);
    assert_eq!(
        opened.set_aside,
        aside(1),
        "a crash during the rebuild must not hide the damage"
    );
    assert_eq!(contents(&opened.table).len(), 1);
    opened.table.rebuilt().unwrap();
    drop(opened);
    let opened = open(&directory);
    assert_eq!((&opened.set_aside, contents(&opened.table).len()), (&None, 1));
    drop(opened);
    damage();
    assert_eq!(open(&directory).set_aside, aside(2), "damaged-1 still exists");
}

/// Opens the sled database of a closed table. sled's threads from the previous opening may hold the lock for
/// a moment, and so may a child process that inherited the handle.
fn open_database(directory: &Path) -> sled::Db {
    let config = sled::Config::new().path(directory).segment_size(8 * 1024 * 1024);
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match config.clone().flush_every_ms(None).open() {
            Err(error)
                if error.to_string().contains("could not acquire lock") && Instant::now() < deadline =>
            {
                std::thread::yield_now();
            }
            opened => return opened.unwrap(),
        }
    }
}

#[test]
fn a_change_that_bypasses_the_digest_is_damage() {
    // Simulates a lost page write: sled finds an older version of the page, and all of its checksums are
    // valid.
    type InjectedDamage = fn(&sled::Db);
    let corruptions: [InjectedDamage; 4] = [
        |database| drop(database.remove("b").unwrap()),
        |database| drop(database.insert("b", "1").unwrap()),
        |database| drop(database.insert("c", "2").unwrap()),
        |database| drop(database.remove("").unwrap()),
    ];
    for corrupt in corruptions {
        let parent = tempfile::tempdir().unwrap();
        let directory = small_table(parent.path());
        let table = open(&directory).table;
        put(&table, "b", "2");
        drop(table);
        assert_eq!(open(&directory).set_aside, None);
        let database = open_database(&directory);
        corrupt(&database);
        drop(database);
        assert!(open(&directory).set_aside.is_some());
    }
}

#[test]
fn a_crash_after_setting_a_table_aside_does_not_hide_the_damage() {
    let parent = tempfile::tempdir().unwrap();
    let directory = small_table(parent.path());
    for (number, empty_successor) in [(1, false), (2, true)] {
        let aside = parent.path().join(format!("table.damaged-{number}"));
        fs::rename(&directory, &aside).unwrap();
        if empty_successor {
            fs::create_dir(&directory).unwrap();
        }
        let opened = open(&directory);
        assert_eq!(opened.set_aside, Some(aside));
        opened.table.rebuilt().unwrap();
        drop(opened);
        assert_eq!(open(&directory).set_aside, None);
    }
}

#[test]
fn a_table_that_lost_a_checkpoint_is_damaged() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("table");
    let old = parent.path().join("old");
    let table = open(&directory).table;
    put(&table, "a", "1");
    table.checkpoint().unwrap();
    copy(&directory, &old);
    put(&table, "a", "2");
    table.checkpoint().unwrap();
    drop(table);
    assert_eq!(open(&old).set_aside, None, "an intact copy was set aside");
    // Combines the old database with the newer checkpoint count.
    fs::copy(directory.join("table.floor"), old.join("table.floor")).unwrap();
    assert!(open(&old).set_aside.is_some());
}

/// Creates and closes a table of more than one segment, with older versions of most pages, and removals.
fn create_churned_table(directory: &Path) -> Model {
    let table = open(directory).table;
    let mut model = Model::new();
    for number in 0..2400_u32 {
        let key = (number.wrapping_mul(7919) % 700).to_be_bytes();
        if number % 11 == 3 {
            let mut batch = Batch::new();
            batch.remove(key);
            table.apply(batch).unwrap();
            model.remove(key.as_slice());
        } else {
            let value = vec![number as u8; 100 + (number as usize * 37) % 9000];
            put(&table, key, value.clone());
            model.insert(key.to_vec(), value);
        }
        if number % 100 == 0 {
            table.checkpoint().unwrap();
        }
    }
    table.checkpoint().unwrap();
    model
}

/// Damages copies of a closed table, and checks that each is either set aside or has exactly its former
/// contents. Returns how many copies were set aside, and how many were intact.
fn damage(file: &str, cases: usize, corrupt: impl Fn(&File, u64, usize)) -> (usize, usize) {
    let parent = tempfile::tempdir().unwrap();
    // sled writes a snapshot at each opening. It reads data older than the snapshot only on demand. Newer
    // data is the end of the log, where sled silently drops unreadable data. So the test damages a table with
    // a snapshot, and one without.
    let young = parent.path().join("young");
    let model = create_churned_table(&young);
    let old = parent.path().join("old");
    copy(&young, &old);
    drop(open(&old));
    let (mut aside, mut intact) = (0, 0);
    for (original, case) in [&young, &old]
        .into_iter()
        .flat_map(|original| (0..cases).map(move |case| (original, case)))
    {
        let directory = parent.path().join("copy");
        copy(original, &directory);
        let names = fs::read_dir(&directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        let mut names = names.map(|name| name.into_string().unwrap());
        // A table that was never reopened has no snapshot.
        let Some(name) = names.find(|name| name.starts_with(file)) else {
            fs::remove_dir_all(&directory).unwrap();
            continue;
        };
        let victim = File::options()
            .read(true)
            .write(true)
            .open(directory.join(&name))
            .unwrap();
        let length = victim.metadata().unwrap().len();
        corrupt(&victim, length, case);
        let opened = open(&directory);
        if let Some(path) = &opened.set_aside {
            aside += 1;
            assert_eq!(contents(&opened.table).len(), 0);
            fs::remove_dir_all(path).unwrap();
        } else {
            intact += 1;
            let same = contents(&opened.table) == model;
            assert!(
                same,
                "{}, {file}, case {case}: the contents differ from the original",
                original.display()
            );
        }
        drop(opened);
        fs::remove_dir_all(&directory).unwrap();
    }
    (aside, intact)
}

/// A different offset for every case, spread over the whole file.
fn damage_offset(length: u64, case: usize, cases: usize) -> u64 {
    length * (2 * case as u64 + 1) / (2 * cases as u64)
}

#[test]
fn overwritten_bytes_in_the_database_are_detected() {
    let (aside, intact) = damage("db", 24, |file, length, case| {
        file.write_all_at(&[0xA5; 8], damage_offset(length, case, 24))
            .unwrap();
    });
    assert!(aside > 0, "{aside} set aside, {intact} intact");
}

#[test]
fn lost_blocks_in_the_database_are_detected() {
    let (aside, intact) = damage("db", 16, |file, length, case| {
        let offset = damage_offset(length, case, 16) / 4096 * 4096;
        file.write_all_at(
            &vec![0; (4096 << (case % 8)).min((length - offset) as usize)],
            offset,
        )
        .unwrap();
    });
    assert!(aside > 0, "{aside} set aside, {intact} intact");
}

#[test]
fn a_truncated_database_is_detected() {
    let (aside, intact) = damage("db", 16, |file, length, case| {
        file.set_len(damage_offset(length, case, 16) + case as u64 % 3)
            .unwrap();
    });
    assert!(aside > 0, "{aside} set aside, {intact} intact");
}

#[test]
fn damage_in_metadata_files_is_detected() {
    for name in ["conf", "snap.", "table.floor"] {
        let (aside, intact) = damage(name, 6, |file, length, case| {
            if case % 2 == 0 {
                file.write_all_at(&[0xA5], damage_offset(length, case, 6))
                    .unwrap();
            } else {
                file.set_len(damage_offset(length, case, 6)).unwrap();
            }
        });
        assert!(aside > 0, "{name}: {aside} set aside, {intact} intact");
    }
}
