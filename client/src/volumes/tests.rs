//! The mirror and the archives on real files. `rsync` and GNU tar are the references.

use std::os::unix::net::UnixStream;
use std::process::Command;

use tar::EntryType;
use tokio_util::sync::CancellationToken;

use super::archive::{Staged, export};
use super::aside::Aside;
use super::mirror::{PassOptions, Sender, digest, receive_tree};
use super::tree::Root;
use crate::node::data_mark;

/// A directory with the volumes `a` and `b`, and the file `outside/secret`.
struct Rig(tempfile::TempDir);

impl Rig {
    fn new() -> Self {
        let rig = Self(tempfile::tempdir().unwrap());
        rig.sh(r#"mkdir -p a/d/e a/x a/y b outside; echo secret >outside/secret; cd a
            echo 1 >x/f; echo 2 >y/f; touch -d @5 x/f y/f; head -c 3M /dev/urandom >big; ln big d/same; touch empty
            truncate -s 200M sparse; echo data >>sparse; ln -s ../outside link; mkfifo fifo; touch "d/$(printf '\377%0150d' 1)"
            setfattr -n user.note -v text big; setfattr -n user.binary -v 0x000aff d; chmod 2750 d; chmod 700 .
            [ $(id -u) != 0 ] || chown -hR 1888611296:7 ."#);
        rig
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn root(&self, name: &str) -> Root {
        Root::open(&self.0.path().canonicalize().unwrap().join(name)).unwrap()
    }

    /// Returns the bytes that the sender has read.
    fn pass(&self, sender: &mut Sender, from: &str, to: &str) -> usize {
        let ((mut near, mut far), mut read) = (UnixStream::pair().unwrap(), 0);
        std::thread::scope(|scope| {
            scope.spawn(move || receive_tree(&self.root(to), &mut far, None).unwrap());
            let sent = sender.send(
                &self.root(from),
                &mut near,
                PassOptions { is_last: true, cancel: &CancellationToken::new() },
                &mut |bytes| read += bytes,
            );
            drop(near);
            sent.unwrap();
        });
        read
    }

    fn import(&self, archive: &[u8]) -> std::io::Result<()> {
        Staged::unpack(&self.root("b"), archive, Some("allow_root"), &CancellationToken::new())?.commit()
    }

    fn digest(&self, name: &str) -> [u8; 32] {
        digest(&self.root(name), &CancellationToken::new()).unwrap()
    }

    #[track_caller]
    fn assert_equal(&self) {
        assert_eq!(self.sh("rsync -naHXci --delete --modify-window=-1 a/ b; ls outside; test $(du -k b/sparse | cut -f1) -lt 99"), "secret\n");
        assert_eq!(self.digest("a"), self.digest("b"));
    }
}

#[test]
fn mirror_follows_every_kind_of_change_and_skips_settled_files() {
    let (rig, sender) = (Rig::new(), &mut Sender::default());
    rig.sh("ln -s ../outside b/d; ln outside/secret b/big; touch b/surplus; sleep 2");
    rig.pass(sender, "a", "b");
    rig.assert_equal();
    assert_eq!(rig.pass(sender, "a", "b") == 0, rig.sh("stat -fc %T .") != "tmpfs\n");
    for change in [
        "mv x z; mv y x; mv z y",
        "rm d/same; cp big d/same; echo more >>d/same",
        "touch -r big empty; echo same size | dd of=big bs=1M seek=1 conv=notrunc; touch -r empty big",
        "fallocate -p -l 1M big; truncate -s 2000000 big; setfattr -x user.note big",
        "rm -r link d; mkdir link; touch link/file d",
    ] {
        rig.sh(&format!("cd a; {change}"));
        rig.pass(sender, "a", "b");
        rig.assert_equal();
    }
    rig.pass(&mut Sender::default(), "a/big", "single");
    assert_eq!(rig.sh("cmp a/big single; chmod 600 b/d; cat outside/secret"), "secret\n");
    assert_ne!(rig.digest("a"), rig.digest("b"));
}

#[test]
fn archives_keep_all_attributes_and_work_with_gnu_tar() {
    let (rig, mut archive) = (Rig::new(), Vec::new());
    export(&rig.root("a"), &mut archive, &CancellationToken::new()).unwrap();
    rig.sh("touch b/surplus");
    rig.import(&archive).unwrap();
    rig.assert_equal();
    for length in [0, 1536, 1 << 20, archive.len() - 1024] {
        assert!(rig.import(&archive[..length]).unwrap_err().to_string().contains("truncated"), "{length}");
    }
    assert!(
        rig.import(&[&archive[..1536], &[0; 512], &archive[2048..]].concat())
            .unwrap_err()
            .to_string()
            .contains("damaged")
    );
    std::fs::write(rig.0.path().join("own.tar"), archive).unwrap();
    rig.sh("sleep 1; mkdir c; tar -xpf own.tar -C c; tar -cSf gnu.tar -C c .");
    rig.import(&std::fs::read(rig.0.path().join("gnu.tar")).unwrap()).unwrap();
    assert_eq!(rig.sh("rsync -naHci --delete a/ b"), "");
}

#[test]
fn hostile_archives_change_nothing() {
    let rig = Rig::new();
    let outside = rig.0.path().join("outside").display().to_string();
    let file = |path| (EntryType::Regular, path, "", 0o644);
    let link = (EntryType::Symlink, "link", outside.as_str(), 0o777);
    rig.sh("touch b/kept");
    for (entries, reason) in [
        (vec![file("../../outside/new")], "leads out"),
        (vec![file("/new")], "leads out"),
        (vec![link, file("link/new")], "is a link"),
        (vec![link, (EntryType::Link, "copy", "link/secret", 0o644)], "Not a directory"),
        (vec![(EntryType::Link, "copy", "../../outside/secret", 0o644)], "leads out"),
        (vec![(EntryType::Symlink, ".", link.2, 0o777)], "another file type"),
        (vec![(EntryType::Regular, "sh", "", 0o4755)], "allow_root"),
        (vec![(EntryType::Block, "sda", "", 0o666)], "allow_root"),
        (vec![file("capable")], "allow_root"),
        (vec![], "no files"),
    ] {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, path, target, mode) in entries {
            archive
                .append_pax_extensions(
                    (path == "capable").then_some(("SCHILY.xattr.security.capability", &b"x"[..])),
                )
                .unwrap();
            let mut header = tar::Header::new_gnu();
            header.set_metadata(&rig.0.path().metadata().unwrap());
            header.set_entry_type(kind);
            header.set_mode(mode);
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_link_name_literal(target).unwrap();
            header.set_cksum();
            archive.append(&header, std::io::empty()).unwrap();
        }
        let error = rig.import(&archive.into_inner().unwrap()).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(rig.sh("ls -A b; ls outside"), "kept\nsecret\n");
    }
}

#[test]
fn data_that_is_set_aside_twice_comes_back_with_its_mark() {
    let (rig, cancel) = (Rig::new(), &CancellationToken::new());
    let path = rig.0.path().canonicalize().unwrap().join("a");
    let marked = data_mark::mark(&path, None).unwrap();
    rig.sh("cp -a a/. b");

    let aside = Aside::beside(&path, "tag").unwrap();
    for _ in 0..2 {
        assert!(aside.take(&rig.root("a"), cancel).unwrap());
        assert_eq!(rig.sh("touch a/restored; ls -A a"), "restored\n");
        assert_eq!(data_mark::examine(&path).unwrap().id.mark, None);
    }

    for _ in 0..2 {
        aside.put_back(|| Ok(rig.root("a")), cancel).unwrap();
        assert_eq!(rig.sh("rsync -naHciO --delete a/ b; ls .minijob-old"), "");
        assert_eq!(data_mark::examine(&path).unwrap(), marked);
    }
}
