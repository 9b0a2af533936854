//! Patterns for the three groups of packets. Each set of rules matches one group packet by packet, and refuses the other
//! two as a whole, so a new packet does not compile until both sets have decided about it.

/// The packets that the connection handles or unpacks itself.
macro_rules! connection_packet {
    () => {
        Packet::InitialMeta
            | Packet::InitialData
            | Packet::ConnectionFeatures(_)
            | Packet::AuthChallenge(_)
            | Packet::AuthResponse(_)
            | Packet::Protocol(_)
            | Packet::ProtocolUpdate(_)
            | Packet::Introduction(_)
            | Packet::ConnectionStateChangeRequest(_)
            | Packet::ConnectionStateChangeReply(_)
            | Packet::PackedResyncDataReply(_)
            | Packet::Barrier(_)
            | Packet::BarrierAck { .. }
            | Packet::UnplugRemote
            | Packet::Ping
            | Packet::PingAck
            | Packet::DelayProbe
            | Packet::Ignored(_)
    };
}

/// The packets of a volume on the data stream.
macro_rules! data_packet {
    () => {
        Packet::SyncParam(_)
            | Packet::Sizes(_)
            | Packet::Uuids(_)
            | Packet::Divergence(_)
            | Packet::Checkpoint(_)
            | Packet::State(_)
            | Packet::StateChangeRequest(_)
            | Packet::SyncUuid(_)
            | Packet::Data(_)
            | Packet::Trim(_)
            | Packet::Zeroes(_)
            | Packet::WriteSame(_)
            | Packet::DataReply(_)
            | Packet::ResyncDataReply(_)
            | Packet::DataRequest(_)
            | Packet::ResyncDataRequest(_)
            | Packet::ThinResyncRequest(_)
            | Packet::ChecksumResyncRequest { .. }
            | Packet::ResyncDeallocated { .. }
            | Packet::OutOfSync { .. }
            | Packet::Bitmap(_)
            | Packet::CompressedBitmap(_)
            | Packet::OnlineVerifyRequest(_)
            | Packet::OnlineVerifyReply { .. }
    };
}

/// The packets of a volume on the meta stream.
macro_rules! meta_packet {
    () => {
        Packet::StateChangeReply(_)
            | Packet::RecvAck(_)
            | Packet::WriteAck(_)
            | Packet::ResyncWriteAck(_)
            | Packet::Superseded(_)
            | Packet::NegAck(_)
            | Packet::NegDataReply(_)
            | Packet::NegResyncDataReply(_)
            | Packet::ResyncIsInSync(_)
            | Packet::ResyncCancel(_)
            | Packet::RetryWrite(_)
            | Packet::OnlineVerifyResult(_)
    };
}

pub(super) use {connection_packet, data_packet, meta_packet};
