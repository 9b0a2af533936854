//! Which requests may reach the replica, and with which error the others are answered.
//!
//! What passes is inside the export, whole blocks of it, not empty, not longer than a payload may be, allowed by the
//! export's flags, and carries only flags that were offered. The rules are tried in the order they stand in
//! [`validate`]; the first that fires decides the error.

use bytes::{Buf, Bytes};

use super::export::Export;
use super::session::{CommandKind, Limits};
use super::status::{Context, EXTENTS_MAX, Query};
use super::terms::{Headers, Terms};
use super::wire::{CommandFlags, CommandNumber, NbdErrno, RequestHeader, TransmissionFlags};

/// A request that passed validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValidRequest {
    /// A complete command, which needs no further payload.
    Command(CommandKind),
    /// The request has a payload of acceptable length still to come. [`complete`] then builds the command.
    Payload,
}

/// A request that failed validation, with the error to send.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{errno}: {message}")]
pub struct Refused {
    /// The error number for the client.
    pub errno: NbdErrno,
    /// The error message for the client.
    pub message: String,
}

/// Validates a request against its export, the negotiated parameters and the limits.
///
/// # Errors
/// The error reply to send instead of passing the request to the replica.
pub fn validate(
    request: &RequestHeader,
    export: &Export,
    terms: &Terms,
    limits: &Limits,
) -> Result<ValidRequest, Refused> {
    let offered = terms.flags(export);
    let rule = CommandRule::of(request.command).ok_or_else(|| unknown_command(request))?;
    if rule.writes && export.read_only {
        return refuse(NbdErrno::EPERM, format!("\"{}\" is read-only", export.name));
    }
    if !offered.contains(rule.needs) {
        // A client that reconnects, and so writes through, resends a trim that its previous connection has offered. QEMU passes
        // every error but ENOTSUP to the guest.
        let may_be_resent = request.command == CommandNumber::TRIM && terms.suffix.writes_through;
        let errno = if may_be_resent { NbdErrno::ENOTSUP } else { NbdErrno::EINVAL };
        return refuse(errno, format!("\"{}\" does not offer {}", export.name, request.command));
    }
    check_flags(request, terms.headers, &rule)?;
    match rule.extent {
        LengthRule::None => check_no_extent(request)?,
        LengthRule::Payload => check_extent(request, export, limits.payload_bytes_max.into())?,
        LengthRule::Status if terms.contexts.is_empty() => {
            return refuse(NbdErrno::EINVAL, "no context was chosen by SET_META_CONTEXT for this export".to_owned());
        }
        LengthRule::Status if has_payload(request, terms.headers) => check_filter_length(request, terms)?,
        LengthRule::Range | LengthRule::Status => check_extent(request, export, u64::MAX)?,
    }
    Ok(if has_payload(request, terms.headers) {
        ValidRequest::Payload
    } else {
        ValidRequest::Command(command_kind(request, terms))
    })
}

/// Whether a payload of `request.bytes` follows the header on the wire, even if the request is invalid.
#[must_use]
pub fn has_payload(request: &RequestHeader, headers: Headers) -> bool {
    request.command == CommandNumber::WRITE
        || (headers == Headers::Extended && request.flags.contains(CommandFlags::PAYLOAD_LEN))
}

/// Builds the command for an [`ValidRequest::Payload`] request once its payload has arrived.
///
/// # Errors
/// A `BLOCK_STATUS` payload has an invalid length field, an unselected context, or a duplicate context.
pub fn complete(
    request: &RequestHeader,
    mut payload: Bytes,
    export: &Export,
    terms: &Terms,
) -> Result<CommandKind, Refused> {
    if request.command == CommandNumber::WRITE {
        let fua = request.flags.contains(CommandFlags::FUA) || terms.suffix.writes_through;
        return Ok(CommandKind::Write { offset: request.offset, payload, fua });
    }
    let request = RequestHeader { bytes: payload.try_get_u64().unwrap_or(0), ..*request };
    check_extent(&request, export, u64::MAX)?;
    let mut contexts = Vec::new();
    while let Ok(id) = payload.try_get_u32() {
        match terms.contexts.iter().find(|context| context.id() == id && !contexts.contains(*context)) {
            Some(context) => contexts.push(*context),
            None => return refuse(NbdErrno::EINVAL, format!("context {id} was not chosen, or is named twice")),
        }
    }
    Ok(block_status(&request, contexts))
}

enum LengthRule {
    /// Offset and length must be zero.
    None,
    /// The length is that of the data in the request or its reply.
    Payload,
    /// Any part of the export.
    Range,
    /// Like `Range`, but the length may be given in a payload.
    Status,
}

/// The validation rules for one command.
struct CommandRule {
    needs: TransmissionFlags,
    flags: CommandFlags,
    writes: bool,
    extent: LengthRule,
}

impl CommandRule {
    fn of(command: CommandNumber) -> Option<Self> {
        use {CommandFlags as C, TransmissionFlags as T};
        let rule = |needs, flags, writes, extent| Some(Self { needs, flags, writes, extent });
        match command {
            CommandNumber::READ => rule(T::NONE, C::DF, false, LengthRule::Payload),
            CommandNumber::WRITE => rule(T::NONE, C::PAYLOAD_LEN, true, LengthRule::Payload),
            CommandNumber::FLUSH => rule(T::SEND_FLUSH, C::NONE, false, LengthRule::None),
            CommandNumber::TRIM => rule(T::SEND_TRIM, C::NONE, true, LengthRule::Range),
            CommandNumber::WRITE_ZEROES => {
                rule(T::SEND_WRITE_ZEROES, C::NO_HOLE | C::FAST_ZERO, true, LengthRule::Range)
            }
            CommandNumber::CACHE => rule(T::SEND_CACHE, C::NONE, false, LengthRule::Range),
            CommandNumber::BLOCK_STATUS => rule(T::NONE, C::REQ_ONE | C::PAYLOAD_LEN, false, LengthRule::Status),
            _ => None,
        }
    }
}

/// `FUA` is legal on every command; where nothing is written it changes nothing.
fn check_flags(request: &RequestHeader, headers: Headers, rule: &CommandRule) -> Result<(), Refused> {
    let not_agreed = CommandFlags::DF.when(headers < Headers::Structured)
        | CommandFlags::PAYLOAD_LEN.when(headers < Headers::Extended);
    let allowed = CommandFlags::FUA | rule.flags.without(not_agreed);
    match request.flags.without(allowed) {
        CommandFlags::NONE => Ok(()),
        extra => refuse(NbdErrno::EINVAL, format!("flags {extra} are not offered for {}", request.command)),
    }
}

fn check_filter_length(request: &RequestHeader, terms: &Terms) -> Result<(), Refused> {
    let chosen = terms.contexts.len();
    if (1..=chosen).any(|count| request.bytes == (size_of::<u64>() + count * size_of::<u32>()) as u64) {
        return Ok(());
    }
    refuse(NbdErrno::EINVAL, format!("{} bytes are not a length and 1 to {chosen} contexts", request.bytes))
}

fn check_no_extent(request: &RequestHeader) -> Result<(), Refused> {
    if request.offset == 0 && request.bytes == 0 {
        return Ok(());
    }
    refuse(NbdErrno::EINVAL, format!("{} has neither offset nor length", request.command))
}

fn check_extent(request: &RequestHeader, export: &Export, bytes_max: u64) -> Result<(), Refused> {
    let RequestHeader { command, offset, bytes, .. } = *request;
    if bytes == 0 {
        return refuse(NbdErrno::EINVAL, format!("{command} of 0 bytes"));
    }
    if bytes > bytes_max {
        return refuse(NbdErrno::EINVAL, format!("{command} of {bytes} bytes; the maximum is {bytes_max}"));
    }
    if offset.checked_add(bytes).is_none_or(|end| end > export.bytes) {
        let grows = matches!(command, CommandNumber::WRITE | CommandNumber::WRITE_ZEROES);
        let errno = if grows { NbdErrno::ENOSPC } else { NbdErrno::EINVAL };
        return refuse(errno, format!("{command} of {bytes} bytes at {offset}; the export ends at {}", export.bytes));
    }
    let block = u64::from(export.block_bytes_min);
    if !offset.is_multiple_of(block) || !bytes.is_multiple_of(block) {
        return refuse(NbdErrno::EINVAL, format!("{command} of {bytes} bytes at {offset}; blocks have {block} bytes"));
    }
    Ok(())
}

fn command_kind(request: &RequestHeader, terms: &Terms) -> CommandKind {
    let RequestHeader { flags, command, offset, bytes, .. } = *request;
    let fua = flags.contains(CommandFlags::FUA) || terms.suffix.writes_through;
    match command {
        CommandNumber::READ => CommandKind::Read { offset, bytes: u32::try_from(bytes).expect("reads are limited") },
        CommandNumber::BLOCK_STATUS => block_status(request, terms.contexts.clone()),
        CommandNumber::FLUSH => CommandKind::Flush,
        CommandNumber::TRIM => CommandKind::Trim { offset, bytes, fua },
        CommandNumber::CACHE => CommandKind::Cache { offset, bytes },
        CommandNumber::WRITE_ZEROES => CommandKind::WriteZeroes {
            offset,
            bytes,
            fua,
            may_unmap: !flags.contains(CommandFlags::NO_HOLE),
            fast: flags.contains(CommandFlags::FAST_ZERO),
        },
        other => unreachable!("{other} has a payload, or no rule"),
    }
}

fn block_status(request: &RequestHeader, contexts: Vec<Context>) -> CommandKind {
    let extents_max = if request.flags.contains(CommandFlags::REQ_ONE) { 1 } else { EXTENTS_MAX };
    CommandKind::BlockStatus(Query { range: request.offset..request.offset + request.bytes, contexts, extents_max })
}

fn unknown_command(request: &RequestHeader) -> Refused {
    Refused { errno: NbdErrno::EINVAL, message: format!("{}: unsupported command", request.command) }
}

fn refuse<T>(errno: NbdErrno, message: String) -> Result<T, Refused> {
    Err(Refused { errno, message })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn disk() -> Export {
        Export {
            name: "data".to_owned(),
            description: String::new(),
            bytes: 64 * MIB,
            read_only: false,
            block_bytes_min: 512,
            rotational: false,
            may_trim: true,
            may_write_zeroes: true,
            multi_conn: true,
            contexts: Vec::new(),
            refusal: None,
        }
    }

    fn validation_error(
        export: &Export,
        structured: bool,
        command: u16,
        flags: u16,
        offset: u64,
        bytes: u64,
    ) -> Option<NbdErrno> {
        let headers = if structured { Headers::Structured } else { Headers::Simple };
        let terms = Terms { headers, ..Terms::default() };
        let command = CommandNumber(command);
        let flags = CommandFlags(flags);
        let request = RequestHeader { flags, command, cookie: 1, offset, bytes };
        validate(&request, export, &terms, &Limits::default()).err().map(|refused| refused.errno)
    }

    #[test]
    fn each_bad_request_has_its_errno() {
        const READ: u16 = 0;
        const WRITE: u16 = 1;
        const FLUSH: u16 = 3;
        const TRIM: u16 = 4;
        const CACHE: u16 = 5;
        const ZEROES: u16 = 6;
        const FUA: u16 = 1;
        const NO_HOLE: u16 = 2;
        const DF: u16 = 4;
        const FAST: u16 = 16;
        let fine = None;
        let invalid = Some(NbdErrno::EINVAL);
        let space = Some(NbdErrno::ENOSPC);
        let end = 64 * MIB;
        let table: &[(u16, u16, u64, u64, Option<NbdErrno>)] = &[
            // In range, on either edge.
            (READ, 0, 0, 512, fine),
            (WRITE, FUA, end - 512, 512, fine),
            (READ, 0, 0, 64 * MIB, fine),
            (TRIM, FUA, 0, end, fine),
            (ZEROES, NO_HOLE | FUA | FAST, 0, end, fine),
            (CACHE, 0, 0, end, fine),
            (FLUSH, 0, 0, 0, fine),
            // FUA means nothing where nothing is written, and is legal.
            (READ, FUA, 0, 512, fine),
            (FLUSH, FUA, 0, 0, fine),
            // Past the end.
            (READ, 0, end, 512, invalid),
            (TRIM, 0, end - 512, 1024, invalid),
            (CACHE, 0, end - 512, 1024, invalid),
            (WRITE, 0, end - 512, 1024, space),
            (ZEROES, 0, end, 512, space),
            // The sum overflows.
            (READ, 0, u64::MAX, 512, invalid),
            (WRITE, 0, u64::MAX - 511, 512, space),
            // Half sectors.
            (READ, 0, 1, 512, invalid),
            (WRITE, 0, 0, 513, invalid),
            (TRIM, 0, 256, 512, invalid),
            (ZEROES, 0, 0, 100, invalid),
            // Zero length.
            (READ, 0, 0, 0, invalid),
            (WRITE, 0, 0, 0, invalid),
            (TRIM, 0, 0, 0, invalid),
            // Longer than a payload may be.
            (READ, 0, 0, 64 * MIB + 512, invalid),
            (WRITE, 0, 0, 64 * MIB + 512, invalid),
            // Flags that were not offered, or not for this command.
            (READ, DF, 0, 512, invalid),
            (READ, NO_HOLE, 0, 512, invalid),
            (WRITE, NO_HOLE, 0, 512, invalid),
            (TRIM, FAST, 0, 512, invalid),
            (WRITE, 0x8000, 0, 512, invalid),
            (FLUSH, 32, 0, 0, invalid),
            // A flush takes no offset or length.
            (FLUSH, 0, 512, 0, invalid),
            (FLUSH, 0, 0, 512, invalid),
            // Block status without a context.
            (7, 0, 0, 512, invalid),
            // Commands we do not have.
            (8, 0, 0, 512, invalid),
            (0xffff, 0xffff, u64::MAX, 512, invalid),
        ];
        for &(command, flags, offset, bytes, expected) in table {
            let actual = validation_error(&disk(), false, command, flags, offset, bytes);
            assert_eq!(actual, expected, "{} flags {flags:#x} {offset} +{bytes}", CommandNumber(command));
        }
    }

    #[test]
    fn df_flag_is_valid_only_on_reads_with_structured_replies() {
        assert_eq!(validation_error(&disk(), true, 0, 4, 0, 512), None);
        assert_eq!(
            validation_error(&disk(), true, 1, 4, 0, 512),
            Some(NbdErrno::EINVAL),
            "the flag is valid only for reads"
        );
    }

    #[test]
    fn a_read_only_export_permits_no_write_of_any_kind() {
        let export = Export { read_only: true, ..disk() };
        for command in [1, 4, 6] {
            assert_eq!(validation_error(&export, false, command, 0, 0, 512), Some(NbdErrno::EPERM));
        }
        for (command, bytes) in [(0, 512), (3, 0), (5, 512)] {
            assert_eq!(validation_error(&export, false, command, 0, 0, bytes), None);
        }
    }

    #[test]
    fn trim_of_a_reconnecting_client_is_unsupported_if_the_export_offers_none() {
        let export = Export { may_trim: false, ..disk() };
        let terms = Terms { suffix: crate::terms::Suffix::with_defaults("data", true), ..Terms::default() };
        let request =
            RequestHeader { flags: CommandFlags::NONE, command: CommandNumber::TRIM, cookie: 1, offset: 0, bytes: 512 };
        assert_eq!(validate(&request, &export, &terms, &Limits::default()).unwrap_err().errno, NbdErrno::ENOTSUP);
    }

    #[test]
    fn what_an_export_does_not_offer_is_invalid() {
        let export = Export { may_trim: false, may_write_zeroes: false, ..disk() };
        assert_eq!(validation_error(&export, false, 4, 0, 0, 512), Some(NbdErrno::EINVAL));
        assert_eq!(validation_error(&export, false, 6, 0, 0, 512), Some(NbdErrno::EINVAL));
    }

    #[test]
    fn zeroes_may_unmap_unless_told_otherwise() {
        let request =
            |flags| RequestHeader { flags, command: CommandNumber::WRITE_ZEROES, cookie: 0, offset: 512, bytes: 1024 };
        let admitted =
            |flags| validate(&request(flags), &disk(), &Terms::default(), &Limits::default()).expect("it is in range");
        let zeroes = |may_unmap, fua, fast| {
            ValidRequest::Command(CommandKind::WriteZeroes { offset: 512, bytes: 1024, fua, may_unmap, fast })
        };
        assert_eq!(admitted(CommandFlags::NONE), zeroes(true, false, false));
        assert_eq!(admitted(CommandFlags::NO_HOLE | CommandFlags::FUA), zeroes(false, true, false));
        assert_eq!(admitted(CommandFlags::FAST_ZERO), zeroes(true, false, true));
    }
}
