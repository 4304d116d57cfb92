//! A minimal executable that sleeps until it is killed. The sandbox container runs it, so that it works with
//! any image.

/// The ELF machine type and the machine code of the sleep loop. `None` on unsupported architectures.
#[cfg(target_arch = "x86_64")]
const SLEEP_CODE: Option<(u16, &[u8])> = Some((
    62,
    // mov eax, pause; syscall; repeat
    &[0xb8, 34, 0, 0, 0, 0x0f, 0x05, 0xeb, 0xf7],
));
#[cfg(target_arch = "aarch64")]
const SLEEP_CODE: Option<(u16, &[u8])> = Some((
    183,
    // x0 to x4 = 0; x8 = ppoll; svc 0; repeat
    &[
        0x00, 0x00, 0x80, 0xd2, 0x01, 0x00, 0x80, 0xd2, 0x02, 0x00, 0x80, 0xd2, 0x03, 0x00, 0x80, 0xd2, 0x04,
        0x00, 0x80, 0xd2, 0x28, 0x09, 0x80, 0xd2, 0x01, 0x00, 0x00, 0xd4, 0xf9, 0xff, 0xff, 0x17,
    ],
));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
const SLEEP_CODE: Option<(u16, &[u8])> = None;

/// Writes the executable, unless the file already has that content.
pub(super) fn write(path: &std::path::Path) -> std::io::Result<()> {
    let unknown = || std::io::Error::other("not supported on this CPU architecture");
    let program = program().ok_or_else(unknown)?;
    if std::fs::read(path).is_ok_and(|existing| existing == program) {
        return Ok(());
    }
    proto::fs::write_atomic(path, &program, 0o755)
}

/// Returns the executable as an ELF file (elf(5)): the header, one segment and the code.
fn program() -> Option<Vec<u8>> {
    const BASE: u64 = 0x40_0000;
    const HEADERS: u64 = 64 + 56;
    let (machine, code) = SLEEP_CODE?;
    let size = HEADERS + code.len() as u64;
    let mut file = vec![0x7f, b'E', b'L', b'F', 2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let halves =
        |file: &mut Vec<u8>, values: &[u16]| values.iter().for_each(|value| file.extend(value.to_le_bytes()));
    let text =
        |file: &mut Vec<u8>, values: &[u32]| values.iter().for_each(|value| file.extend(value.to_le_bytes()));
    let longs =
        |file: &mut Vec<u8>, values: &[u64]| values.iter().for_each(|value| file.extend(value.to_le_bytes()));
    // ELF header: file type, entry point and program header offset.
    halves(&mut file, &[2, machine]);
    text(&mut file, &[1]);
    longs(&mut file, &[BASE + HEADERS, 64, 0]);
    text(&mut file, &[0]);
    halves(&mut file, &[64, 56, 1, 0, 0, 0]);
    // Program header: load the whole file as readable and executable.
    text(&mut file, &[1, 5]);
    longs(&mut file, &[0, BASE, BASE, size, size, 0x1_0000]);
    file.extend(code);
    Some(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    #[cfg_attr(
        not(any(target_arch = "x86_64", target_arch = "aarch64")),
        ignore = "unsupported architecture"
    )]
    fn sleeps_until_killed() {
        let program = program().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pause");
        std::fs::write(&path, program).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut child = std::process::Command::new(&path).spawn().unwrap();
        std::thread::sleep(std::time::Duration::from_millis(100));
        assert_eq!(child.try_wait().unwrap(), None);
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(9));
    }
}
