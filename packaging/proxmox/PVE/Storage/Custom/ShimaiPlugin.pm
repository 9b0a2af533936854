package PVE::Storage::Custom::ShimaiPlugin;

# The Proxmox VE storage type `shimai`. It translates each call to `shimai ... --json`, and keeps no state.
#
# The disk STORAGE:NAME is the volume STORAGE-NAME, and an activation is a migratable attachment. No command has
# --force, so the cluster refuses whatever would affect a device that is in use.
#
# Proxmox VE's daemons run in taint mode. Every argument of a command therefore comes from a pattern's capture.

use strict;
use warnings;

use Digest::SHA qw(sha256_hex);
use File::Temp  qw(tempfile);
use IPC::Open3  qw(open3);
use JSON::PP    qw(decode_json);
use List::Util  qw(all any max min sum0);
use POSIX       qw(ceil);
use Sys::Hostname;

use parent qw(PVE::Storage::Plugin);

my $API_VERSION_MAX = 15;

# shimai's limits on the name and the size of a volume, and its default number of copies.
my $NAME_LENGTH_MAX = 63;
my $SIZE_KIB_MIN    = 128;
my $DEFAULT_COPIES  = 2;

# A storage ID of this length leaves room for every name of the form base-VMID-disk-N.
my $STORAGE_LENGTH_MAX = 32;

# The label that has a disk's name if the volume's name is too short for it.
my $NAME_LABEL = 'proxmox-name';

# The snapshot from which a template's disk is cloned. The snapshots of Proxmox VE have the prefix `pve-`.
my $TEMPLATE_SNAPSHOT = 'template';

my $OWNER_PREFIX = 'proxmox@';

# Proxmox VE aborts a call that holds the storage's lock for 60 s.
my $LOCKED_WAIT_SECONDS = 40;

# Guests that start at boot can be earlier than the quorum, or than the cluster's admission of their host.
my $ACTIVATION_WAIT_SECONDS = 120;

# The guest's previous disk may not have freed the space of its replaced data yet, and a refusal would end between two disks.
my $ROLLBACK_WAIT_SECONDS = 300;

# udev, or the unmount of a stopped container, can keep a device open for a moment.
my $CLOSE_WAIT_SECONDS = 3;

# pvestatd asks all storages in turn, every 10 s.
my $STATUS_WAIT_SECONDS = 5;

# The web interface gives up a request after 30 s.
my $LIST_WAIT_SECONDS = 20;

# Commands

# Runs shimai, and returns its reply and its error. Exactly one of them is defined.
sub _try {
    my (@arguments) = @_;

    my $errors = tempfile();
    my ($input, $output);
    my $pid = eval { open3($input, $output, '>&' . fileno($errors), 'shimai', @arguments, '--json') }
        or die "shimai: cannot run the program shimai: $!; install the package shimai on this host\n";
    close $input;
    my ($text) = _read_all($output) =~ /\A(.*)\z/s;
    waitpid $pid, 0;
    my $status = $?;
    seek $errors, 0, 0;
    my $message = _read_all($errors) =~ s/\Ashimai: |\s+\z//gr;
    close $errors;

    my $reply = eval { decode_json($text) };
    return ($reply, undef)          if $status == 0 && ref $reply;
    return (undef, $reply->{error}) if ref $reply eq 'HASH' && $reply->{error};
    return (undef, { kind => 'failed', message => $message || "`shimai @arguments` ended with status $status" });
}

sub _read_all {
    my ($handle) = @_;
    local $/ = undef;
    return readline($handle) // '';
}

# Proxmox VE shows an error as one line.
sub _describe {
    my ($error) = @_;
    my $next = $error->{next} ? "; next: shimai $error->{next}" : '';
    return "shimai: $error->{message}$next" =~ s/\s*\n\s*/; /gr;
}

# Returns the reply of `_try`, or dies with its error.
sub _reply {
    my ($reply, $error) = @_;
    die _describe($error) . "\n" if $error;
    warn "shimai: $_->{message}\n" for ref $reply eq 'HASH' ? @{ $reply->{warnings} // [] } : ();
    return $reply;
}

sub _run {
    my (@arguments) = @_;
    return _reply(_try(@arguments));
}

sub _has_kind {
    my ($error, @kinds) = @_;
    return $error && any { $_ eq $error->{kind} } @kinds;
}

# Calls `$attempt`, which returns what `_try` does, until its error has none of these kinds or the time is over.
sub _repeat {
    my ($seconds, $kinds, $attempt) = @_;

    my $deadline = time + $seconds;
    my ($reply, $error) = $attempt->();
    while (_has_kind($error, @$kinds) && time < $deadline) {
        sleep 1;
        ($reply, $error) = $attempt->();
    }
    return ($reply, $error);
}

# Names

sub _checked {
    my ($what, $text, $pattern) = @_;
    my ($checked) = ($text // '') =~ /\A($pattern)\z/a;
    return $checked // die "shimai: invalid $what '" . ($text // '') . "'\n";
}

sub _prefix {
    my ($storeid) = @_;

    # With `-vm-1` in its ID, one storage would list the disks of another.
    my ($checked) = $storeid =~ /\A([[:alpha:]][\w-]*)\z/a;
    if (!$checked || length $checked > $STORAGE_LENGTH_MAX || $checked =~ /-(?:vm|base)-\d/) {
        die "shimai: the storage ID '$storeid' cannot begin the name of a volume; use up to $STORAGE_LENGTH_MAX"
            . " letters, digits, _ and -, without -vm-NUMBER or -base-NUMBER\n";
    }
    return "$checked-";
}

# Returns the name, its first word and the guest's ID, or nothing if this is not the name of a disk.
sub _parse_disk {
    my ($volname) = @_;
    return $volname =~ /\A((vm|base)-([1-9]\d*)-[\w-]+)\z/a;
}

# The volume of a disk. A name that is too long, such as that of a snapshot's memory, ends with a hash.
sub _volume {
    my ($storeid, $volname) = @_;

    my $name = _prefix($storeid) . (__PACKAGE__->parse_volname($volname))[1];
    return $name if length $name <= $NAME_LENGTH_MAX;
    my $hash = substr sha256_hex($name), 0, 12;
    return substr($name, 0, $NAME_LENGTH_MAX - length $hash) . $hash;
}

# The disk of a volume's view, or nothing if the volume does not belong to the storage.
sub _disk {
    my ($storeid, $view) = @_;

    my $prefix = _prefix($storeid);
    my ($rest) = $view->{name} =~ /\A\Q$prefix\E(.+)\z/ or return;
    for my $volname ($view->{labels}{$NAME_LABEL} // (), $rest) {
        return $volname if _parse_disk($volname) && _volume($storeid, $volname) eq $view->{name};
    }
    return;
}

sub _snapshot {
    my ($snapname) = @_;
    return 'pve-' . _checked('snapshot name', $snapname, qr/[\w-]+/a);
}

# The owner of this host's attachments. A host's name may differ from that of its shimai node.
sub _owner {
    return $OWNER_PREFIX . _checked('host name', hostname() =~ s/[.].*//r, qr/[\w-]+/a);
}

sub _pool {
    my ($scfg) = @_;
    return _checked('pool', $scfg->{'shimai-pool'} // 'default', qr/[[:alpha:]][\w-]*/a);
}

sub _copies {
    my ($scfg) = @_;
    return _checked('number of copies', $scfg->{'shimai-copies'} // $DEFAULT_COPIES, qr/\d+/a);
}

sub _placement {
    my ($scfg) = @_;
    return ('--pool', _pool($scfg), '--copies', _copies($scfg));
}

sub _size {
    my ($kib) = @_;
    return _checked('size', max(ceil($kib), $SIZE_KIB_MIN), qr/\d+/a) . 'K';
}

# Attachments

sub _is_from_proxmox {
    my ($attachment) = @_;
    return $attachment && index($attachment->{owner} // '', $OWNER_PREFIX) == 0;
}

# The attachments that this plugin has made on any host.
sub _attachments {
    my ($view) = @_;
    return grep { _is_from_proxmox($_) } $view->{attachment}, @{ $view->{readers} // [] };
}

sub _try_detach {
    my ($volume, $owner, $snapshot) = @_;
    return _try('volume', 'detach', $volume, '--owner', $owner, defined $snapshot ? ('--snapshot', $snapshot) : ());
}

sub _detach {
    my ($volume, $owner, $snapshot) = @_;

    my (undef, $error) = _repeat($CLOSE_WAIT_SECONDS, ['in-use'], sub { _try_detach($volume, $owner, $snapshot) });
    die _describe($error) . "\n" if $error && !_has_kind($error, 'not-found');
    return;
}

# Detaches a volume and its snapshots on all hosts, or only one snapshot. Dies if such a device is in use.
#
# Proxmox VE often activates a disk without deactivating it, and the cluster protects every attached volume.
sub _detach_leftovers {
    my ($volume, $snapshot) = @_;

    my ($view, $error) = _try('volume', 'show', $volume);
    return if _has_kind($error, 'not-found');
    for my $attachment (_attachments(_reply($view, $error))) {
        next if defined $snapshot && ($attachment->{snapshot} // '') ne $snapshot;
        _detach($volume, $attachment->{owner}, $attachment->{snapshot});
    }
    return;
}

# Attaches a volume on this host, and returns what `_try` does.
sub _try_attach {
    my ($volume) = @_;

    my ($view, $error) = _try('volume', 'show', $volume);
    while ($view && $view->{state} eq 'creating') {
        sleep 1;
        ($view, $error) = _try('volume', 'show', $volume);
    }
    return (undef, $error) if $error;

    # Outside a migration, at least one of two attachments is left over. It would block a third host. If it is this
    # host's own, the next write of the other host would end it, also during a migration to this host.
    my @attachments = grep { !defined $_->{snapshot} } _attachments($view);
    if (@attachments > 1) {
        for my $attachment (@attachments) {
            my (undef, $refusal) = _try_detach($volume, $attachment->{owner});
            return (undef, $refusal) if $refusal && !_has_kind($refusal, 'in-use');
        }
    }

    # The first command replaces the attachments of offline hosts. Proxmox VE does not say whether an activation is for
    # a migration, so any other host keeps its attachment until this one writes.
    my @attach = ('volume', 'attach', $volume, '--owner', _owner());
    (my $reply, $error) = _try(@attach, '--migratable');
    return _try(@attach, '--incoming') if _has_kind($error, 'in-use') && _is_from_proxmox($view->{attachment});
    return ($reply, $error);
}

# Space

# The pool's usage on each of its nodes. An entry is undefined if its node has not replied.
sub _usages {
    my ($scfg) = @_;

    my $pool  = _pool($scfg);
    my @nodes = grep { $_->{name} eq $pool } @{ _run('pool', 'list', '--timeout', $STATUS_WAIT_SECONDS) };
    die "shimai: there is no pool '$pool'; next: shimai pool list\n" if !@nodes;
    return map { $_->{usage} } @nodes;
}

# How many bytes of disks fit into the nodes' space, if each byte needs `$copies` different nodes.
sub _capacity {
    my ($copies, @bytes) = @_;

    my @sorted = sort { $b <=> $a } @bytes;
    $copies = min($copies, scalar @sorted);
    return int min(map { sum0(@sorted[ $_ .. $#sorted ]) / ($copies - $_) } 0 .. $copies - 1);
}

# The storage

# Proxmox VE rejects a version that is newer than its own, and warns about an older one.
sub api {
    my $host_version = PVE::Storage->can('APIVER');
    return $host_version ? min($host_version->(), $API_VERSION_MAX) : $API_VERSION_MAX;
}

sub type {
    return 'shimai';
}

sub plugindata {
    return {
        content                => [ { images => 1, rootdir => 1 }, { images => 1, rootdir => 1 } ],
        format                 => [ { raw    => 1 },               'raw' ],
        'sensitive-properties' => {},
    };
}

# All storage types share one namespace of properties, and a duplicate prevents every storage from loading.
sub properties {
    return {
        'shimai-pool' => {
            description => 'The shimai pool for new disks.',
            type        => 'string',
            default     => 'default',
        },
        'shimai-copies' => {
            description => 'The number of copies of each new disk.',
            type        => 'integer',
            minimum     => 1,
            maximum     => 5,
            default     => $DEFAULT_COPIES,
        },
    };
}

sub options {
    return { map { $_ => { optional => 1 } } qw(shimai-pool shimai-copies content nodes shared disable bwlimit) };
}

# Proxmox VE calls this for `pvesm add`, and for each entry that it reads from storage.cfg.
sub check_config {
    my ($class, @arguments) = @_;
    return { %{ $class->SUPER::check_config(@arguments) }, shared => 1 };
}

sub on_add_hook {
    my ($class, $storeid, $scfg) = @_;

    _prefix($storeid);
    return if $scfg->{disable} || $scfg->{nodes};
    my $nodes  = () = _usages($scfg);
    my $copies = _copies($scfg);
    die "shimai: $copies copies need as many nodes with the pool, which has $nodes; lower --shimai-copies\n"
        if $copies > $nodes;
    return;
}

sub activate_storage {
    return 1;
}

sub deactivate_storage {
    return 1;
}

sub status {
    my ($class, $storeid, $scfg) = @_;

    # Proxmox VE prints an error, and shows the storage as inactive.
    die "shimai: this host has no quorum; next: shimai status\n"
        if !_run('--timeout', $STATUS_WAIT_SECONDS, 'quorum', 'status')->{'has-quorum'};
    my @usages = grep { defined } _usages($scfg);
    return (0, 0, 0, 0) if !@usages;
    my $total = _capacity(_copies($scfg), map { $_->{total} } @usages);
    my $free  = _capacity(_copies($scfg), map { $_->{free} } @usages);
    return ($total, $free, $total - $free, 1);
}

# Disks

sub parse_volname {
    my ($class, $volname) = @_;

    my ($name, $kind, $vmid) = _parse_disk($volname)
        or die "shimai: invalid disk name '$volname'; use vm-VMID-NAME, with letters, digits, _ and -\n";
    return ('images', $name, $vmid, undef, undef, $kind eq 'base', 'raw');
}

# Proxmox VE also asks for the path of a disk that does not exist yet.
sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;

    my ($type, undef, $vmid) = $class->parse_volname($volname);
    my $path = '/dev/shimai/' . _volume($storeid, $volname) . ($snapname ? '@' . _snapshot($snapname) : '');
    return wantarray ? ($path, $vmid, $type) : $path;
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist) = @_;

    my @images;
    for my $view (@{ _run('volume', 'list', '--timeout', $LIST_WAIT_SECONDS) }) {
        my $volname = _disk($storeid, $view) // next;
        my $volid   = "$storeid:$volname";
        my $guest   = ($class->parse_volname($volname))[2];
        next if $vollist ? !any { $_ eq $volid } @$vollist : defined $vmid && $guest ne $vmid;
        push @images, { volid => $volid, vmid => $guest, format => 'raw', size => $view->{size} };
    }
    return \@images;
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;

    my @timeout = $timeout ? ('--timeout', _checked('timeout', ceil($timeout), qr/\d+/a)) : ();
    my $view    = _run('volume', 'show', _volume($storeid, $volname), @timeout);
    my $used    = min($view->{size}, $view->{used} // ());
    return wantarray ? ($view->{size}, 'raw', $used, undef) : $view->{size};
}

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname) = @_;

    my $is_base = ($class->parse_volname($volname))[5];
    return 1 if $feature eq 'copy';
    return 1 if $feature eq 'clone'      && ($is_base || $snapname);
    return 1 if $feature eq 'snapshot'   && !$is_base;
    return 0 if $snapname;
    return 1 if $feature eq 'sparseinit' && all { $_ && $_->{'reads-zeroes'} } _usages($scfg);
    return 1 if !$is_base                && any { $feature eq $_ } qw(template rename);
    return 0;
}

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $format, $volname, $kib) = @_;

    die "shimai: the format '$format' is not supported; use raw\n" if $format ne 'raw';
    $volname ||= $class->find_free_diskname($storeid, $scfg, $vmid, 'raw');
    die "shimai: the name '$volname' must begin with vm-$vmid-\n" if index($volname, "vm-$vmid-") != 0;

    my $name   = ($class->parse_volname($volname))[1];
    my $volume = _volume($storeid, $name);
    my @label  = $volume eq _prefix($storeid) . $name ? () : ('--label', "$NAME_LABEL=$name");
    _run('volume', 'create', $volume, '--size', _size($kib), _placement($scfg), @label);
    return $name;
}

sub free_image {
    my ($class, $storeid, $scfg, $volname) = @_;

    my $volume = _volume($storeid, $volname);
    _detach_leftovers($volume);
    _run('volume', 'delete', $volume, '--yes', '--if-exists');
    return;
}

sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $bytes, undef, $snapname) = @_;

    die "shimai: cannot resize the snapshot '$snapname' of '$volname'\n" if $snapname;
    die "shimai: cannot resize the template's disk '$volname'; resize its clones\n"
        if ($class->parse_volname($volname))[5];
    return _run('volume', 'grow', _volume($storeid, $volname), '--size', _size($bytes / 1024))->{volume}{size};
}

sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;

    my $volume = _volume($storeid, $volname);
    my $attempt =
        $snapname
        ? sub { _try('volume', 'attach', $volume, '--owner', _owner(), '--snapshot', _snapshot($snapname)) }
        : sub { _try_attach($volume) };
    _reply(_repeat($ACTIVATION_WAIT_SECONDS, [qw(no-quorum unavailable busy outcome-unknown)], $attempt));
    return 1;
}

sub deactivate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;

    _detach(_volume($storeid, $volname), _owner(), $snapname ? _snapshot($snapname) : undef);
    return 1;
}

sub _rename {
    my ($storeid, $source, $target) = @_;

    my $volume   = _volume($storeid, $source);
    my $new_name = _volume($storeid, $target);
    die "shimai: the name '$target' is too long; choose a shorter one\n" if $new_name ne _prefix($storeid) . $target;
    _detach_leftovers($volume);
    _run('volume', 'rename', $volume, $new_name);
    return $new_name;
}

sub rename_volume {
    my ($class, $scfg, $storeid, $source, $vmid, $target) = @_;

    $target ||= $class->find_free_diskname($storeid, $scfg, $vmid, 'raw');
    _rename($storeid, $source, $target);
    return "$storeid:$target";
}

# Snapshots

# The cluster freezes a file system only on the Primary, and a container's backup mounts the snapshot without its journal.
sub volume_snapshot_needs_fsfreeze {
    return 1;
}

sub volume_snapshot {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;

    _run('snapshot', 'create', _volume($storeid, $volname), _snapshot($snapname));
    return;
}

# Proxmox VE asks this for all disks before it stops the guest. It then rolls them back one by one, and cannot undo that.
sub volume_rollback_is_possible {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;

    my $volume   = _volume($storeid, $volname);
    my $snapshot = _snapshot($snapname);
    die "shimai: the snapshot $volume\@$snapshot is missing or not ready; next: shimai snapshot list $volume\n"
        if !any { $_->{name} eq $snapshot && $_->{'is-ready'} } @{ _run('snapshot', 'list', $volume) };

    my (undef, $error) = _try('snapshot', 'rollback', $volume, $snapshot, '--dry-run');
    return 1 if !$error;

    # The guest's own attachment ends before the rollback. shimai checks only the other users after the attachment.
    my $view        = _run('volume', 'show', $volume);
    my $is_attached = _has_kind($error, 'in-use') && index($error->{next} // '', 'volume detach ') == 0;
    die _describe($error) . "\n" if !$is_attached || !_is_from_proxmox($view->{attachment});
    my ($client) = grep { _has_kind($_, 'client', 'disconnected-client') } @{ $view->{users} // [] };
    die "shimai: $volume is in use by $client->{description}; stop that client first\n" if $client;
    return 1;
}

sub volume_snapshot_rollback {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;

    my $volume = _volume($storeid, $volname);
    _detach_leftovers($volume);
    my $attempt = sub { _try('snapshot', 'rollback', $volume, _snapshot($snapname), '--yes') };
    my $reply   = _reply(_repeat($ROLLBACK_WAIT_SECONDS, [qw(no-space busy no-quorum)], $attempt));

    # A rollback in Proxmox VE discards the replaced data. Proxmox VE could neither show nor delete that snapshot.
    for my $note (grep { $_->{kind} eq 'replaced-data-saved' } @{ $reply->{notes} }) {
        my (undef, $error) = _try('snapshot', 'delete', $volume, $note->{snapshot});
        warn "shimai: $note->{message}, which was not deleted: $error->{message}\n" if $error;
    }
    return;
}

sub volume_snapshot_delete {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;

    my $volume = _volume($storeid, $volname);
    _detach_leftovers($volume, _snapshot($snapname));
    _run('snapshot', 'delete', $volume, _snapshot($snapname), '--if-exists');
    return;
}

# Templates and clones

sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;

    my $base = $volname =~ s/\Avm-/base-/r;
    die "shimai: '$volname' is the disk of a template already\n" if $base eq $volname;
    my $volume = _rename($storeid, $volname, $base);

    # Proxmox VE must get the new name even if this fails. The first clone then takes the snapshot.
    my (undef, $error) = _try('snapshot', 'create', $volume, $TEMPLATE_SNAPSHOT, '--no-wait');
    warn _describe($error) . "\n" if $error;
    return $base;
}

# A clone does not depend on its source, so its name has no parent.
sub clone_image {
    my ($class, $scfg, $storeid, $volname, $vmid, $snapname) = @_;

    my $source   = _volume($storeid, $volname);
    my $snapshot = $snapname ? _snapshot($snapname) : $TEMPLATE_SNAPSHOT;
    my $deadline = time + $LOCKED_WAIT_SECONDS;
    if (!$snapname) {
        die "shimai: '$volname' is not the disk of a template; clone one of its snapshots, or make a full clone\n"
            if !($class->parse_volname($volname))[5];
        _run('snapshot', 'create', $source, $snapshot, '--if-not-exists', '--timeout', $LOCKED_WAIT_SECONDS);
    }

    my $name      = $class->find_free_diskname($storeid, $scfg, $vmid, 'raw');
    my $volume    = _volume($storeid, $name);
    my $operation = _run('volume', 'clone', "$source\@$snapshot", $volume, _placement($scfg), '--no-wait')->{operation};
    my (undef, $error) = _try('operation', 'wait', $operation->{id}, '--timeout', max($deadline - time, 1));
    return $name if !$error;

    $operation = _run('operation', 'show', $operation->{id});
    die _describe($operation->{error} // $error) . "\n" if $operation->{state} eq 'failed';
    warn "shimai: the cluster is still copying $volume; the start of its guest waits for that\n"
        if $operation->{state} eq 'running';
    return $name;
}

1;
