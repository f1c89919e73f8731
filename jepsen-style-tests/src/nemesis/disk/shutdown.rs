//! Simulates a power loss for one file system with the ioctl `FS_IOC_SHUTDOWN`.

use std::io;
use std::path::Path;

use super::command::{exists, run};

/// Perl and Python scripts that call `FS_IOC_SHUTDOWN` without flushing the file system's journal. In Rust
/// the call would need unsafe code, and most machines have one of these interpreters.
const PROGRAMS: [(&str, &str, &str); 2] = [
    (
        "perl",
        "-e",
        r#"open(my $folder, "<", $ARGV[0]) or die "$!\n";
           my $flags = pack("L", 2);
           ioctl($folder, 0x8004587D, $flags) or die "$!\n";"#,
    ),
    (
        "python3",
        "-c",
        "import fcntl, os, struct, sys\n\
         fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))",
    ),
];

/// The missing requirement for shutting file systems down, if any.
pub(super) fn unavailable() -> Option<String> {
    let none = !PROGRAMS.iter().any(|(program, ..)| exists(program));
    none.then(|| "shutting a file system down needs perl or python3, and neither is installed".to_owned())
}

/// Shuts a file system down as a power loss does: no further write reaches its disk, and unmounting drops the
/// page cache. Returns the program that did it.
pub(super) async fn shut_down(folder: &Path) -> io::Result<&'static str> {
    let mut failed = io::Error::other("no program can shut the file system down");
    for (program, option, code) in PROGRAMS {
        if !exists(program) {
            continue;
        }
        match run(program, [option.as_ref(), code.as_ref(), folder.as_os_str()]).await {
            Ok(_) => return Ok(program),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}
