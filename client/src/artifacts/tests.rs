use std::io::{Seek as _, Write as _};

use proto::model::ArtifactFormat;
use tar::EntryType::{self, Char, Directory, Link, Regular, Symlink};

use super::*;

const LIMITS: Limits = Limits { max_download: 0, max_unpacked: 1000, max_entries: 8, cache_size: 0 };

/// The type, the name, and the content or link target.
type Entry<'a> = (EntryType, &'a str, &'a str);

/// Writes the header fields directly, because the library refuses hostile names.
fn tar_of(entries: &[Entry<'_>]) -> File {
    let mut archive = tar::Builder::new(tempfile::tempfile().unwrap());
    for (kind, name, text) in entries {
        let (content, target) = if *kind == Regular { (*text, "") } else { ("", *text) };
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(0o4750);
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append(&header, content.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap()
}

fn zip_of(entries: &[Entry<'_>]) -> File {
    let mut archive = zip::ZipWriter::new(tempfile::tempfile().unwrap());
    let options = zip::write::SimpleFileOptions::default().unix_permissions(0o750);
    for (kind, name, text) in entries {
        match kind {
            Directory => archive.add_directory(*name, options).unwrap(),
            Symlink => archive.add_symlink(*name, *text, options).unwrap(),
            _ => {
                archive.start_file(*name, options).unwrap();
                archive.write_all(text.as_bytes()).unwrap();
            }
        }
    }
    archive.finish().unwrap()
}

/// Unpacks the entries into `root` in each format that can hold them.
fn unpack_all(entries: &[Entry<'_>], check: impl Fn(&Path, Result<(), Failure>)) {
    let fits_zip = entries.iter().all(|(kind, ..)| !matches!(kind, Link | Char));
    let zip = fits_zip.then(|| (zip_of(entries), ArtifactFormat::Zip));
    for (mut file, format) in zip.into_iter().chain([(tar_of(entries), ArtifactFormat::Tar)]) {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("task");
        fs::create_dir(&root).unwrap();
        // The second pass continues an installation that was interrupted.
        for _ in 0..2 {
            file.rewind().unwrap();
            check(&root, unpack::install(&file, format, &root, Path::new("."), LIMITS, &|_, _| Ok(())));
        }
        assert_eq!(fs::read_dir(outer.path()).unwrap().count(), 1);
    }
}

#[test]
fn archive_keeps_links_and_modes_but_not_setuid() {
    let entries =
        [(Directory, "./lib/", ""), (Regular, "./lib/app", "x"), (Symlink, "bin/app", "../lib/app")];
    for entries in [entries.to_vec(), vec![entries[1], (Link, "bin/app", "lib/app")]] {
        unpack_all(&entries, |root, result| {
            result.unwrap();
            assert_eq!(fs::read(root.join("bin/app")).unwrap(), b"x");
            assert_eq!(root.join("bin/app").metadata().unwrap().mode() & 0o7777, 0o750);
        });
    }
}

#[test]
fn absolute_link_is_kept_but_never_written_through() {
    let outside = tempfile::NamedTempFile::new().unwrap();
    let target = outside.path().to_str().unwrap();
    let entries = [(Symlink, "bin/python", target), (Symlink, "a", target), (Regular, "./a", "x")];
    unpack_all(&entries, |root, result| {
        result.unwrap();
        assert_eq!(root.join("bin/python").read_link().unwrap(), outside.path());
        assert_eq!((fs::read(root.join("a")).unwrap(), fs::read(target).unwrap()), (b"x".to_vec(), vec![]));
    });
}

/// Installs a file that is given in Base64, and returns the content of its entry `a`.
fn unpack_encoded(encoded: &str, format: ArtifactFormat) -> Result<String, Failure> {
    let (root, mut file) = (tempfile::tempdir().unwrap(), tempfile::tempfile().unwrap());
    file.write_all(&base64::Engine::decode(&base64::prelude::BASE64_STANDARD, encoded).unwrap()).unwrap();
    file.rewind().unwrap();
    unpack::install(&file, format, root.path(), Path::new("."), LIMITS, &|_, _| Ok(()))?;
    Ok(fs::read_to_string(root.path().join("a")).unwrap())
}

/// The first 512 bytes and the rest were compressed separately. As with `pzstd`, a skippable frame comes first.
#[test]
fn xz_and_zstd_archives_may_have_several_parts() {
    let xz = "/Td6WFoAAATm1rRGAgAhARYAAAB0L+Wj4AH/ADJdADCAM1AYaImDAdzibiEFVzU4Vk1wopwTiP21gMsELpnG0liEj571\
        ExkVEOL2ytahlPoAAAAAiobzz1Z0xLMAAU6ABAAAAASYg8ixxGf7AgAAAAAEWVr9N3pYWgAABObWtEYCACEBFgAAAHQv\
        5aPgBf8AFF0AOhlLeA9WrhBCfCJQHBzrT4+QtQAAzKGgjsXPNDoAATCADAAAAFrcHzyxxGf7AgAAAAAEWVo=";
    let zstd = "UCpNGAQAAABhYmNkKLUv/QRYFQIAlAJhADAwMDA2NDQwMDAwMDA1AAAwMDc2NTMAIDAAdXN0YXIgIAByb290AAkANEDB\
        UDgAwg9AciACGDTAsXKZnwAWkeKB1ii1L/0EWG0AADB0ZXh0CgABAPf9oAjuRabp";
    assert_eq!(unpack_encoded(xz, ArtifactFormat::TarXz).unwrap(), "text\n");
    assert_eq!(unpack_encoded(zstd, ArtifactFormat::TarZst).unwrap(), "text\n");
    assert!(unpack_encoded(&zstd[..60], ArtifactFormat::TarZst).is_err(), "the file is truncated");
}

/// The files were made with `xz --lzma2=dict=512MiB` and `zstd --long=30`.
#[test]
fn archive_that_needs_too_much_memory_is_refused() {
    let xz = "/Td6WFoAAATm1rRGAgAhASIAAACCQKzc4Af/AEJdADCAM1AYaImDAdzibiEFVzU4Vk1wopwTiP21gMsELpnG0liEj571\
        ExkVEOL2ytbLW5hnflKInQv00AUp4pqyrgHwAAAAAOOqLyl0Kaq9AAFegBAAAABXWi4UscRn+wIAAAAABFla";
    let zstd = "KLUv/QSgbQIA5AJhADAwMDA2NDQAMDAwMDUAADAwNzY1MwAgMAB1c3RhciAgAHJvb3QAdGV4dAoACwD3gb9ogIKhcACE\
        H4DkQAQw6AoKuOH4JgoSgAV9p98x";
    for (encoded, format) in [(xz, ArtifactFormat::TarXz), (zstd, ArtifactFormat::TarZst)] {
        let failure = unpack_encoded(encoded, format).unwrap_err();
        assert!(failure.cause == FailureKind::Job && failure.message.contains("cannot read"), "{failure:?}");
    }
}

#[test]
fn backslash_separates_directories_in_zip() {
    let root = tempfile::tempdir().unwrap();
    let install = |name| {
        let file = zip_of(&[(Regular, "a\\", ""), (Regular, name, "x")]);
        unpack::install(&file, ArtifactFormat::Zip, root.path(), Path::new("."), LIMITS, &|_, _| Ok(()))
    };
    install("a\\b").unwrap();
    assert!(root.path().join("a/b").is_file());
    assert!(install("..\\b").unwrap_err().message.contains("may leave"));
}

#[test]
fn announced_size_must_fit_on_the_disk() {
    let disk = tempfile::tempfile().unwrap();
    let mut output = output::Output::new(u64::MAX, "", &|_, _| Ok(()));
    let failure = output.announce(&disk, output::space(&disk).unwrap().total).unwrap_err();
    assert!(failure.cause == FailureKind::Node && failure.message.contains("does not fit"), "{failure:?}");
}

#[test]
fn download_below_the_minimum_rate_ends() {
    for (bytes_per_second, expected) in [(50, Err(FailureKind::Transient)), (2000, Ok(()))] {
        let since = std::time::Instant::now();
        let mut rate = download::Rate { since, bytes: 0 };
        let result =
            (1..100).try_for_each(|second| rate.check(bytes_per_second, since + Duration::from_secs(second)));
        assert_eq!(result.map_err(|failure| failure.cause), expected);
    }
}

#[test]
fn hostile_archives_are_refused() {
    let large = "0".repeat(600);
    let cases: [(&[Entry<'_>], &str); 13] = [
        (&[(Regular, "../x", "")], "may leave"),
        (&[(Regular, "/x", "")], "may leave"),
        (&[(Symlink, "a", "/tmp"), (Regular, "a/b", "")], "in place of a directory"),
        (&[(Symlink, "a", "/etc"), (Link, "b", "a/passwd")], "in place of a directory"),
        (&[(Symlink, "a", "/etc/passwd"), (Link, "b", "a")], "not a file"),
        (&[(Symlink, "a/b", "../..")], "may leave"),
        (&[(Symlink, "a", "."), (Symlink, "b", "a/..")], "may leave"),
        (&[(Symlink, "a", "."), (Symlink, "a/b", "..")], "in place of a directory"),
        (&[(Link, "a", "../x")], "may leave"),
        (&[(Symlink, "a/b", ".."), (Link, "c", "a/b")], "not a file"),
        (&[(Char, "null", "")], "devices"),
        (&[(Regular, "a", &large), (Regular, "b", &large)], "artifacts.max_unpacked"),
        (&[(Regular, "a/a/a/a/a/a/a/a/a/a/a/a/a/a/a/a/a/a", "")], "artifacts.max_entries"),
    ];
    for (entries, expected) in cases {
        unpack_all(entries, |_, result| {
            let failure = result.expect_err(expected);
            assert!(failure.cause == FailureKind::Job && failure.message.contains(expected), "{failure:?}");
        });
    }
}

#[test]
fn redirects_keep_tls_and_local_addresses_are_recognized() {
    let follows = |from: &str, to| download::redirect_target(&from.parse().unwrap(), to).is_ok();
    assert!(follows("http://a", "https://b") && follows("https://a", "/b"));
    assert!(!follows("https://a", "http://a") && !follows("http://a", "file:///etc/shadow"));
    let is_local = |ip: &str| download::is_local(ip.parse().unwrap());
    assert!(
        ["127.0.0.2", "0.0.0.0", "169.254.169.254", "::1", "::", "::ffff:127.0.0.1", "fe80::1"]
            .into_iter()
            .all(is_local)
    );
    assert!(!is_local("10.0.0.1") && !is_local("2001:db8::1"));
}

#[test]
fn eviction_removes_abandoned_and_least_recently_used_files() {
    let dir = tempfile::tempdir().unwrap();
    for (seconds, name) in (1..).zip(["busy.part", "dead.part", "old", "new"]) {
        let file = File::create(dir.path().join(name)).unwrap();
        file.set_len(10).unwrap();
        file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
    }
    evict(dir.path(), 20, &["busy".to_owned()].into()).unwrap();
    let is_low = output::space(&File::open(dir.path()).unwrap()).unwrap().is_low();
    let exists = ["busy.part", "dead.part", "old", "new"].map(|name| dir.path().join(name).exists());
    assert_eq!(exists, [true, false, false, !is_low]);
}
