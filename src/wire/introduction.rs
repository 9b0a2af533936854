//! The wire format of the cluster handshake, `model::member::Introduction`.

use bytes::BufMut;
use shimai_model::member::{Incarnation, Introduction, MembershipEpoch};

use super::command::NAME_BYTES_MAX;
use super::error::WireError;
use super::fields::Fields;

/// The packet length: six 64-bit numbers and two zero-padded names.
pub(super) const BYTES: u32 = 6 * 8 + 2 * NAME_BYTES_MAX;

pub(super) fn decode(fields: &mut Fields) -> Result<Introduction, WireError> {
    let membership_epoch = MembershipEpoch { number: fields.u64()?, random: fields.u64()? };
    let incarnation = Incarnation { counter: fields.u64()?, random: fields.u64()? };
    let epoch = Some(fields.u64()?).filter(|epoch| *epoch > 0);
    let floor = fields.u64()?;
    let resource = fields.name(NAME_BYTES_MAX as usize)?;
    let node = fields.name(NAME_BYTES_MAX as usize)?;
    Ok(Introduction { membership_epoch, resource, node, incarnation, epoch, floor })
}

pub(super) fn encode(introduction: &Introduction, out: &mut impl BufMut) {
    let Introduction { membership_epoch, resource, node, incarnation, epoch, floor } = introduction;
    let numbers = [
        membership_epoch.number,
        membership_epoch.random,
        incarnation.counter,
        incarnation.random,
        epoch.unwrap_or(0),
        *floor,
    ];
    numbers.into_iter().for_each(|number| out.put_u64(number));
    for name in [resource, node] {
        let mut field = [0; NAME_BYTES_MAX as usize];
        let room = field.len() - 1;
        field.iter_mut().zip(name.bytes().take(room)).for_each(|(to, from)| *to = from);
        out.put_slice(&field);
    }
}
