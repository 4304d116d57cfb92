//! Writes a volume as a tar file, and replaces its data with that of a tar file.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use proto::fs::remove_tree;
use tar::{EntryType, Header};
use tokio_util::sync::CancellationToken;

use super::tree::{
    BLOCK, Entry, Inode, Kind, Root, Writer, at, check_canceled, is_sparse, set_attributes, write_block,
};
use crate::node::data_mark::STAGING;

/// The prefixes of the PAX records with extended attributes. GNU tar knows the first. The second has Base64 values, and
/// is used for a value with a newline, which the `tar` crate cannot read otherwise.
const XATTR: &str = "SCHILY.xattr.";
const ENCODED_XATTR: &str = "LIBARCHIVE.xattr.";
/// The limit on the headers of one entry, which the `tar` crate reads into memory.
const MAX_HEADER_BYTES: u64 = 4 << 20;

/// Writes the archive. After an error it has no end marker, so that an import refuses it.
pub(super) fn export(root: &Root, out: &mut impl Write, cancel: &CancellationToken) -> io::Result<()> {
    check_directory(&root.inode()?)?;
    // Dropping the builder would write the end marker.
    let mut archive = std::mem::ManuallyDrop::new(tar::Builder::new(out));
    root.walk(cancel, |entry, inode, meta| {
        let path = if entry.path.is_empty() { Path::new(".") } else { Path::new(&entry.path) };
        let records = pax_records(&entry);
        archive.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_slice())))?;
        let mut header = Header::new_gnu();
        header.set_metadata(meta);
        header.set_mode(entry.mode);
        // The PAX record has the exact time, which can be negative.
        header.set_mtime(entry.modified.0.max(0).cast_unsigned());
        match &entry.kind {
            Kind::File(size) if is_sparse(meta) => {
                archive.append_file(path, &mut File::open(inode.path())?)?;
                if inode.metadata()?.len() != *size {
                    return Err(io::Error::other(
                        "the size of this sparse file has changed; export with `--stop`",
                    ));
                }
                Ok(())
            }
            // The content must have the size in the header, even if the file changes.
            Kind::File(size) => {
                let content = File::open(inode.path())?.chain(io::repeat(0)).take(*size);
                archive.append_data(&mut header, path, content)
            }
            Kind::Symlink(target) => archive.append_link(&mut header, path, target),
            Kind::HardLink(first) => {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                archive.append_link(&mut header, path, first)
            }
            Kind::Device { number, .. } => {
                header.set_device_major(rustix::fs::major(*number))?;
                header.set_device_minor(rustix::fs::minor(*number))?;
                archive.append_data(&mut header, path, io::empty())
            }
            Kind::Directory | Kind::Fifo => archive.append_data(&mut header, path, io::empty()),
        }
    })?;
    archive.finish()?;
    archive.get_mut().flush()
}

fn pax_records(entry: &Entry) -> Vec<(String, Vec<u8>)> {
    let xattrs = entry.xattrs.iter().map(|(name, value)| {
        match (String::from_utf8_lossy(name), value.contains(&b'\n')) {
            (name, true) => (format!("{ENCODED_XATTR}{name}"), BASE64.encode(value).into_bytes()),
            (name, false) => (format!("{XATTR}{name}"), value.clone()),
        }
    });
    let (seconds, nanoseconds) = entry.modified;
    xattrs.chain([("mtime".to_owned(), format!("{seconds}.{nanoseconds:09}").into_bytes())]).collect()
}

/// An archive that is unpacked beside the volume's data. Dropping it leaves the volume as it was.
pub(super) struct Staged(Root);

impl Staged {
    /// `missing_grant` is the setting that privileged files would need, or `None` if they are allowed.
    pub(super) fn unpack(
        root: &Root,
        mut input: impl Read,
        missing_grant: Option<&str>,
        cancel: &CancellationToken,
    ) -> io::Result<Self> {
        let volume = root.inode()?;
        check_directory(&volume)?;
        remove_tree(&volume.path().join(STAGING))?;
        fs::DirBuilder::new().mode(0o700).create(volume.path().join(STAGING))?;
        let staged = Self(Root { parent: volume, name: STAGING.into() });
        // They stay in force if the archive has no entry for its root.
        staged.0.parent.copy_attributes_to(&staged.0.inode()?)?;
        let (mut writer, limit) = (Writer::new(&staged.0, false), Cell::new(MAX_HEADER_BYTES));
        for member in tar::Archive::new(Input { input: &mut input, limit: &limit }).entries()? {
            let mut member = member.map_err(|error| {
                let cause = error.to_string().escape_debug().to_string();
                io::Error::other(format!("the input is not a complete, uncompressed tar file: {cause:.200}"))
            })?;
            let context = at(member.path()?.into_owned());
            if member.header().entry_type() != EntryType::XGlobalHeader {
                let entry = read_entry(&mut member).map_err(&context)?;
                entry.check_allowed(missing_grant).map_err(&context)?;
                limit.set(u64::MAX);
                writer.put(entry, |file| fill(file, &mut member, cancel)).map_err(context)?;
            }
            limit.set(MAX_HEADER_BYTES);
        }
        check_end(input)?;
        writer.finish()?;
        if staged.0.inode()?.names(true)?.is_empty() {
            return Err(io::Error::other("the archive has no files"));
        }
        staged.0.parent.sync_file_system()?;
        Ok(staged)
    }

    /// Replaces the volume's data. After an error, the volume is incomplete.
    pub(super) fn commit(self) -> io::Result<()> {
        let (volume, staged) = (&self.0.parent, self.0.inode()?);
        let attributes = staged.entry(Path::new(""), &staged.metadata()?)?;
        volume.unmark()?;
        volume.clear()?;
        for name in staged.names(true)? {
            fs::rename(staged.path().join(&name), volume.path().join(&name))?;
        }
        remove_tree(&volume.path().join(STAGING))?;
        attributes.map_or(Ok(()), |it| set_attributes(volume, &it))?;
        volume.sync_file_system()
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        remove_tree(&self.0.parent.path().join(STAGING)).ok();
    }
}

/// Fails at the end of the input, which the `tar` crate would take for the end of the archive, and after `limit` bytes.
struct Input<'l, R> {
    input: R,
    limit: &'l Cell<u64>,
}

impl<R: Read> Read for Input<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            return Err(io::Error::other("the archive is truncated"));
        }
        let rest = self.limit.get().checked_sub(count as u64);
        self.limit.set(rest.ok_or_else(|| io::Error::other("the headers of an entry are too long"))?);
        Ok(count)
    }
}

/// The `tar` crate stops at the first block of zeros, which may be a damaged header.
fn check_end(mut input: impl Read) -> io::Result<()> {
    let mut buffer = [0; 4096];
    while let count @ 1.. = input.read(&mut buffer)? {
        if buffer[..count].iter().any(|byte| *byte != 0) {
            return Err(io::Error::other("the archive is damaged: data follows its end marker"));
        }
    }
    Ok(())
}

fn read_entry(member: &mut tar::Entry<'_, impl Read>) -> io::Result<Entry> {
    let header = member.header();
    let target = member.link_name()?.map(|it| it.as_os_str().to_owned()).unwrap_or_default();
    let kind = match header.entry_type() {
        EntryType::Directory => Kind::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => Kind::File(member.size()),
        EntryType::Symlink => Kind::Symlink(target),
        EntryType::Link => Kind::HardLink(target),
        EntryType::Fifo => Kind::Fifo,
        kind @ (EntryType::Block | EntryType::Char) => {
            let number =
                rustix::fs::makedev(header.device_major()?.unwrap_or(0), header.device_minor()?.unwrap_or(0));
            Kind::Device { is_block: kind == EntryType::Block, number }
        }
        other => return Err(io::Error::other(format!("the entry type {other:?} is not supported"))),
    };
    let id = |id: u64| u32::try_from(id).map_err(io::Error::other);
    let mut entry = Entry {
        path: OsStr::new(&*member.path()?).to_owned(),
        kind,
        mode: header.mode()? & 0o7777,
        owner: (id(header.uid()?)?, id(header.gid()?)?),
        modified: (header.mtime()?.cast_signed(), 0),
        xattrs: Default::default(),
    };
    for record in member.pax_extensions()?.into_iter().flatten() {
        let record = record?;
        let (key, value) = (record.key().map_err(io::Error::other)?, record.value_bytes());
        if let Some(name) = key.strip_prefix(XATTR) {
            entry.xattrs.insert(name.into(), value.to_vec());
        } else if let Some(name) = key.strip_prefix(ENCODED_XATTR) {
            entry.xattrs.insert(name.into(), BASE64.decode(value).map_err(io::Error::other)?);
        } else if let ("mtime", Some((seconds, fraction))) =
            (key, record.value().ok().and_then(|it| it.split_once('.')))
        {
            entry.modified =
                seconds.parse().ok().zip(format!("{fraction:0<9.9}").parse().ok()).unwrap_or(entry.modified);
        } else if key.starts_with("GNU.sparse.") {
            return Err(io::Error::other(
                "this sparse format is not supported; use `tar --format=gnu`, or omit `--sparse`",
            ));
        }
    }
    Ok(entry)
}

fn fill(file: &File, member: &mut tar::Entry<'_, impl Read>, cancel: &CancellationToken) -> io::Result<()> {
    let (size, is_sparse) = (member.size(), member.header().entry_type() == EntryType::GNUSparse);
    let mut block = Vec::new();
    for offset in (0..size).step_by(BLOCK) {
        check_canceled(cancel)?;
        block.resize((size - offset).min(BLOCK as u64) as usize, 0);
        member.read_exact(&mut block)?;
        write_block(file, offset, &block, is_sparse)?;
    }
    Ok(())
}

fn check_directory(volume: &Inode) -> io::Result<()> {
    if volume.metadata()?.is_dir() {
        Ok(())
    } else {
        Err(io::Error::other("it is a single file, and only a directory can be archived"))
    }
}
