//! The errors of an import. The caller adds the path of the source and the name of the volume.

use std::io;
use std::path::Path;

use shimai_model::text::single_line;

/// Why a source is refused, or cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Tree(#[from] CopyError),
    #[error("it is not a file, a block device or a directory; save a stream in a file first")]
    WrongKind,
    #[error("it is a directory; omit --raw and --qcow2")]
    FormatOfDirectory,
    #[error("it is empty; to create an empty volume, omit --from")]
    Empty,
    #[error(
        "it is mounted or in use, so its data may change; unmount it and stop its users, or import a snapshot of it"
    )]
    DeviceInUse,
    #[error("it is in use by {user}, so its data may change; stop that first")]
    FileInUse { user: String },
    #[error("{user} has {path} open for writing, and its later writes would not reach the volume; stop that first")]
    WriterInside { user: String, path: String },
    #[error(
        "it has the format {format}; convert it with `qemu-img convert -O qcow2 IMAGE NEW`, or add --raw to copy its bytes unchanged"
    )]
    ForeignImage { format: &'static str },
    #[error("it is packed with {program}; unpack it first, or add --raw to copy its bytes unchanged")]
    Packed { program: &'static str },
    #[error(
        "it is not recognizably a disk, which has whole sectors and a partition table, a boot sector or a known file system; check it with `file`, and unpack or convert it, or add --raw to copy its bytes unchanged"
    )]
    Unrecognized,
    #[error(
        "it begins like a qcow2 image, but may be a raw disk whose user has written that header; add --raw to copy its bytes unchanged, or --qcow2 to copy the disk in that image"
    )]
    MayBeRaw,
    #[error("it has no qcow2 header; omit --qcow2")]
    NotQcow2,
    #[error("its header claims a disk of {bytes} bytes, and a volume can have at most 1 PiB; get the image again")]
    TooLarge { bytes: u64 },
    #[error(
        "another file system is mounted at {path}, and the volume would lack its files; add --one-file-system to leave them out"
    )]
    MountInside { path: String },
    #[error("{path} is immutable or append-only, and its copy would not be; add --drop-attributes to accept that")]
    ProtectedFile { path: String },
    #[error(
        "it names a backing file, which can be any file of this host; if you trust the image, merge the two with `qemu-img convert -O qcow2 IMAGE NEW`"
    )]
    BackingFile,
    #[error(
        "it names an external data file, which can be any file of this host; if you trust the image, merge the two with `qemu-img convert -O qcow2 IMAGE NEW`"
    )]
    DataFile,
    #[error("it is encrypted; decrypt it with `qemu-img convert --object secret,… --image-opts`")]
    Encrypted,
    #[error("it is compressed with zstd; convert it with `qemu-img convert -O qcow2 IMAGE NEW`")]
    Zstd,
    #[error(
        "it needs an unsupported version or feature of qcow2; convert it with `qemu-img convert -O qcow2 IMAGE NEW`"
    )]
    UnknownFeature,
    #[error("QEMU has marked it as corrupt; repair a copy of it with `qemu-img check -r all IMAGE`")]
    MarkedCorrupt,
    #[error(
        "its qcow2 data at byte {offset} of the file is damaged; get the image again, or run `qemu-img check IMAGE`"
    )]
    Damaged { offset: u64 },
    #[error("it is truncated, and lacks the data at byte {offset} of the file; get the image again")]
    Truncated { offset: u64 },
    #[error("cannot read it at byte {offset}: {error}")]
    Unreadable { offset: u64, error: io::Error },
    #[error("it has changed during the import; stop the program that writes to it")]
    Changed,
    #[error("importing a directory needs the right to mount file systems; run the command as root: {0}")]
    CannotMount(io::Error),
}

/// Why the data did not reach the volume intact.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("cannot read {path}: {error}")]
    Read { path: String, error: io::Error },
    #[error("cannot copy {path}: {error}")]
    Copy { path: String, error: io::Error },
    #[error("cannot copy the extended attribute {name} of {path}; a large one needs --fs xfs: {error}")]
    Attribute { path: String, name: String, error: io::Error },
    #[error(
        "the new file system does not support the extended attribute {name} of {path}; add --drop-attributes to leave it out"
    )]
    UnsupportedAttribute { path: String, name: String },
    #[error("cannot use the new file system: {0}")]
    FileSystem(io::Error),
    #[error("{path} is below more than {limit} directories; move it up")]
    TooDeep { path: String, limit: usize },
    #[error("the volume is too small for the source; delete the volume, and repeat the command with a larger --size")]
    TooSmall,
    #[error("{path} differs from its copy; stop the programs that change the directory")]
    FileDiffers { path: String },
    #[error("the volume returns other data than was written between the bytes {start} and {end}; check its disks")]
    VolumeDiffers { start: u64, end: u64 },
}

/// A path for a message. The name of a file may have control characters.
pub(super) fn shown(path: &Path) -> String {
    single_line(&path.to_string_lossy())
}
