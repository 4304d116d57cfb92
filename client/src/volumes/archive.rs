//! Writes a volume as a tar file, and replaces its data with that of a tar file.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use proto::fs::remove_tree;
use tar::{EntryType, Header};
use tokio_util::sync::CancellationToken;

use super::tree::{
    BLOCK, Entry, Inode, Kind, PERMISSION_BITS, Root, Writer, at, check_canceled, is_sparse, set_attributes,
    write_block,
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
    root.walk(cancel, |entry, inode, meta| append_entry(&mut *archive, &entry, inode, meta))?;

    archive.finish()?;
    archive.get_mut().flush()
}

fn append_entry(
    archive: &mut tar::Builder<impl Write>,
    entry: &Entry,
    inode: &Inode,
    meta: &Metadata,
) -> io::Result<()> {
    let path = if entry.path.is_empty() { Path::new(".") } else { Path::new(&entry.path) };
    let records = pax_records(entry);
    archive.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_slice())))?;

    let mut header = Header::new_gnu();
    header.set_metadata(meta);
    header.set_mode(entry.mode);
    // The PAX record has the exact time, which can be negative.
    let (seconds, _) = entry.modified;
    header.set_mtime(seconds.max(0).cast_unsigned());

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
}

/// Returns the attributes that do not fit into a tar header.
fn pax_records(entry: &Entry) -> Vec<(String, Vec<u8>)> {
    let mut records = Vec::new();
    for (name, value) in &entry.xattrs {
        let name = String::from_utf8_lossy(name);
        if value.contains(&b'\n') {
            records.push((format!("{ENCODED_XATTR}{name}"), BASE64.encode(value).into_bytes()));
        } else {
            records.push((format!("{XATTR}{name}"), value.clone()));
        }
    }

    let (seconds, nanoseconds) = entry.modified;
    records.push(("mtime".to_owned(), format!("{seconds}.{nanoseconds:09}").into_bytes()));
    records
}

/// An archive that is unpacked in a subdirectory of the volume. Dropping it leaves the volume as it was.
pub(super) struct Staged {
    /// The subdirectory. Its parent is the volume.
    staging: Root,
}

impl Staged {
    /// Unpacks a tar file into the staging directory. Fails if the archive is damaged or empty.
    /// `missing_grant` is the setting that privileged files would need, or `None` if they are allowed.
    pub(super) fn unpack(
        root: &Root,
        mut input: impl Read,
        missing_grant: Option<&str>,
        cancel: &CancellationToken,
    ) -> io::Result<Self> {
        let volume = root.inode()?;
        check_directory(&volume)?;

        // An import that crashed may have left its directory.
        remove_tree(&volume.path().join(STAGING))?;
        fs::DirBuilder::new().mode(0o700).create(volume.path().join(STAGING))?;
        let staged = Self { staging: Root { parent: volume, name: STAGING.into() } };
        let staging = &staged.staging;
        // The volume keeps its attributes if the archive has no entry for its root.
        staging.parent.copy_attributes_to(&staging.inode()?)?;

        let mut writer = Writer::new(staging);
        write_members(&mut input, &mut writer, missing_grant, cancel)?;
        check_end(input)?;
        writer.finish()?;

        if staging.inode()?.data_names()?.is_empty() {
            return Err(io::Error::other("the archive has no files"));
        }
        staging.parent.sync_file_system()?;
        Ok(staged)
    }

    /// Replaces the volume's data. After an error, the volume is incomplete.
    pub(super) fn commit(self) -> io::Result<()> {
        let volume = &self.staging.parent;
        let staged = self.staging.inode()?;
        // Moving the files out changes the time of the directory.
        let attributes = staged.entry(Path::new(""), &staged.metadata()?)?;

        // The mark goes first, so that half-replaced data does not pass for the previous data.
        volume.unmark()?;
        volume.clear()?;
        for name in staged.data_names()? {
            fs::rename(staged.path().join(&name), volume.path().join(&name))?;
        }
        remove_tree(&volume.path().join(STAGING))?;

        if let Some(attributes) = attributes {
            set_attributes(volume, &attributes)?;
        }
        volume.sync_file_system()
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // A leftover directory does not count as data, and the next import removes it.
        remove_tree(&self.staging.parent.path().join(STAGING)).ok();
    }
}

/// Writes the members of an archive, up to its first block of zeros.
fn write_members(
    input: impl Read,
    writer: &mut Writer<'_>,
    missing_grant: Option<&str>,
    cancel: &CancellationToken,
) -> io::Result<()> {
    let limit = Cell::new(MAX_HEADER_BYTES);
    let mut archive = tar::Archive::new(LimitedInput { input, limit: &limit });

    for member in archive.entries()? {
        let mut member = member.map_err(|error| {
            // The cause can quote any amount of binary input.
            let cause = error.to_string().escape_debug().to_string();
            io::Error::other(format!("the input is not a complete, uncompressed tar file: {cause:.200}"))
        })?;
        let context = at(member.path()?.into_owned());

        if member.header().entry_type() != EntryType::XGlobalHeader {
            let entry = read_entry(&mut member).map_err(&context)?;
            entry.check_allowed(missing_grant).map_err(&context)?;
            // The content goes to the disk, so it needs no limit.
            limit.set(u64::MAX);
            writer.put(entry, |file| write_content(file, &mut member, cancel)).map_err(context)?;
        }
        limit.set(MAX_HEADER_BYTES);
    }
    Ok(())
}

/// Fails at the end of the input, which the `tar` crate would take for the end of the archive, and after `limit` bytes.
struct LimitedInput<'l, R> {
    input: R,
    limit: &'l Cell<u64>,
}

impl<R: Read> Read for LimitedInput<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            return Err(io::Error::other("the archive is truncated"));
        }

        let Some(rest) = self.limit.get().checked_sub(count as u64) else {
            return Err(io::Error::other("the headers of an entry are too long"));
        };
        self.limit.set(rest);
        Ok(count)
    }
}

/// Fails unless the rest of the input is all zeros. The `tar` crate stops at the first block of zeros, which
/// may be a damaged header instead of the end marker.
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
    let target = member.link_name()?.map(|target| target.as_os_str().to_owned()).unwrap_or_default();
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
        mode: header.mode()? & PERMISSION_BITS,
        owner: (id(header.uid()?)?, id(header.gid()?)?),
        modified: (header.mtime()?.cast_signed(), 0),
        xattrs: Default::default(),
    };

    for record in member.pax_extensions()?.into_iter().flatten() {
        apply_pax_record(&mut entry, &record?)?;
    }
    Ok(entry)
}

fn apply_pax_record(entry: &mut Entry, record: &tar::PaxExtension<'_>) -> io::Result<()> {
    let key = record.key().map_err(io::Error::other)?;
    let value = record.value_bytes();

    if let Some(name) = key.strip_prefix(XATTR) {
        entry.xattrs.insert(name.into(), value.to_vec());
    } else if let Some(name) = key.strip_prefix(ENCODED_XATTR) {
        entry.xattrs.insert(name.into(), BASE64.decode(value).map_err(io::Error::other)?);
    } else if key == "mtime" {
        // If the value is not `SECONDS.FRACTION`, the time in the header applies.
        entry.modified = record.value().ok().and_then(parse_time).unwrap_or(entry.modified);
    } else if key.starts_with("GNU.sparse.") {
        return Err(io::Error::other(
            "this sparse format is not supported; use `tar --format=gnu`, or omit `--sparse`",
        ));
    }
    Ok(())
}

/// Parses `SECONDS.FRACTION` into seconds and nanoseconds.
fn parse_time(text: &str) -> Option<(i64, i64)> {
    let (seconds, fraction) = text.split_once('.')?;
    let nine_digits = format!("{fraction:0<9.9}");
    Some((seconds.parse().ok()?, nine_digits.parse().ok()?))
}

fn write_content(
    file: &File,
    member: &mut tar::Entry<'_, impl Read>,
    cancel: &CancellationToken,
) -> io::Result<()> {
    let size = member.size();
    let is_sparse = member.header().entry_type() == EntryType::GNUSparse;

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
