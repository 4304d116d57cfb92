//! Converts the requests about the data of volumes, their input and their replies.
//!
//! An unknown variant or enum value is an error and never a default, because the leader deletes data on the basis
//! of these replies.

use super::BadMessage;
use super::v1::{self, NoFields, volume_input, volume_reply, volume_request};
use crate::encoding;
use crate::ids::NodeId;
use crate::model::{DataContent, DataFlag, DataId, DataState, Volume};
use crate::volumes::{Input, Inspection, Operation, Pass, Progress, Reply, Request, Ticket};

#[must_use]
pub fn request_to_wire(request: Request) -> v1::VolumeRequest {
    let encode = |volume: &Volume| v1::Volume { msgpack: encoding::encode(volume).into() };
    v1::VolumeRequest {
        namespace: request.namespace,
        volumes: request.volumes.iter().map(encode).collect(),
        operation: Some(operation_to_wire(request.operation)),
        transfer: request.transfer,
    }
}

/// # Errors
/// If the operation is unknown or incomplete, or if a volume cannot be decoded.
pub fn request_from_wire(request: v1::VolumeRequest) -> Result<Request, BadMessage> {
    let operation = request.operation.ok_or(BadMessage { field: "operation" })?;

    let mut volumes: Vec<Volume> = Vec::new();
    for volume in &request.volumes {
        volumes.push(encoding::decode(&volume.msgpack).map_err(|_| BadMessage { field: "volumes" })?);
    }
    let operation = operation_from_wire(operation)?;
    Ok(Request { namespace: request.namespace, volumes, operation, transfer: request.transfer })
}

fn operation_to_wire(operation: Operation) -> volume_request::Operation {
    use volume_request::Operation as Wire;
    match operation {
        Operation::Measure => Wire::Measure(NoFields {}),
        Operation::Inspect => Wire::Inspect(NoFields {}),
        Operation::Find => Wire::Find(NoFields {}),
        Operation::Examine => Wire::Examine(NoFields {}),
        Operation::Mark(flag) => Wire::Mark(flag_to_wire(flag)),
        Operation::Probe(number) => Wire::Probe(number),
        Operation::FindProbe(number) => Wire::FindProbe(number),
        Operation::SetAside(tag) => Wire::SetAside(tag),
        Operation::PutBack(tag) => Wire::PutBack(tag),
        Operation::CopyBack(tag) => Wire::CopyBack(tag),
        Operation::RemoveAside(tag) => Wire::RemoveAside(tag),
        Operation::Create => Wire::Create(NoFields {}),
        Operation::Remove => Wire::Remove(NoFields {}),
        Operation::Receive(ticket) => Wire::Receive(ticket_to_wire(ticket)),
        Operation::Send { to, port, ticket } => Wire::Send(v1::VolumeSend {
            to_node: to.0,
            port: port.into(),
            ticket: Some(ticket_to_wire(ticket)),
        }),
        Operation::Export { is_stopped } => Wire::ExportArchive(v1::VolumeExport { is_stopped }),
        Operation::Import => Wire::ImportArchive(NoFields {}),
    }
}

fn operation_from_wire(operation: volume_request::Operation) -> Result<Operation, BadMessage> {
    use volume_request::Operation as Wire;
    Ok(match operation {
        Wire::Measure(_) => Operation::Measure,
        Wire::Inspect(_) => Operation::Inspect,
        Wire::Find(_) => Operation::Find,
        Wire::Examine(_) => Operation::Examine,
        Wire::Mark(flag) => Operation::Mark(flag_from_wire(flag)?),
        Wire::Probe(number) => Operation::Probe(number),
        Wire::FindProbe(number) => Operation::FindProbe(number),
        Wire::SetAside(tag) => Operation::SetAside(tag),
        Wire::PutBack(tag) => Operation::PutBack(tag),
        Wire::CopyBack(tag) => Operation::CopyBack(tag),
        Wire::RemoveAside(tag) => Operation::RemoveAside(tag),
        Wire::Create(_) => Operation::Create,
        Wire::Remove(_) => Operation::Remove,
        Wire::Receive(ticket) => Operation::Receive(ticket_from_wire(ticket)),
        Wire::Send(send) => Operation::Send {
            to: NodeId(send.to_node),
            port: port_from_wire(send.port)?,
            ticket: ticket_from_wire(send.ticket.ok_or(BadMessage { field: "ticket" })?),
        },
        Wire::ExportArchive(export) => Operation::Export { is_stopped: export.is_stopped },
        Wire::ImportArchive(_) => Operation::Import,
    })
}

#[must_use]
pub fn input_to_wire(input: Input) -> v1::VolumeInput {
    use volume_input::Kind;
    let kind = match input {
        Input::Pass(Pass::Live) => Kind::LivePass(NoFields {}),
        Input::Pass(Pass::Last) => Kind::LastPass(NoFields {}),
        Input::Archive(bytes) => Kind::Archive(bytes),
        Input::End => Kind::End(NoFields {}),
    };
    v1::VolumeInput { kind: Some(kind) }
}

/// # Errors
/// If the kind of input is unknown.
pub fn input_from_wire(input: v1::VolumeInput) -> Result<Input, BadMessage> {
    use volume_input::Kind;
    Ok(match input.kind.ok_or(BadMessage { field: "kind" })? {
        Kind::LivePass(_) => Input::Pass(Pass::Live),
        Kind::LastPass(_) => Input::Pass(Pass::Last),
        Kind::Archive(bytes) => Input::Archive(bytes),
        Kind::End(_) => Input::End,
    })
}

#[must_use]
pub fn reply_to_wire(reply: Reply) -> v1::VolumeReply {
    use volume_reply::Kind;
    let kind = match reply {
        Reply::Sizes(sizes) => {
            let items = sizes.into_iter().map(|bytes| v1::VolumeSize { bytes }).collect();
            Kind::Sizes(v1::VolumeSizes { items })
        }
        Reply::Inspections(inspections) => {
            let items = inspections.into_iter().map(inspection_to_wire).collect();
            Kind::Inspections(v1::VolumeInspections { items })
        }
        Reply::Answers(items) => Kind::Answers(v1::VolumeAnswers { items }),
        Reply::States(states) => {
            let items = states.into_iter().map(|state| v1::VolumeState { data: state.map(state_to_wire) });
            Kind::States(v1::VolumeStates { items: items.collect() })
        }
        Reply::ProbePlaced => Kind::ProbePlaced(NoFields {}),
        Reply::ProbeFound(is_found) => Kind::ProbeFound(is_found),
        Reply::Port(port) => Kind::Port(port.into()),
        Reply::Progress(Progress::Read(bytes)) => Kind::ReadBytes(bytes),
        Reply::Progress(Progress::PassDone) => Kind::PassDone(NoFields {}),
        Reply::Archive(bytes) => Kind::Archive(bytes),
    };
    v1::VolumeReply { kind: Some(kind) }
}

/// # Errors
/// If the kind of reply is unknown, or if a field is missing or out of range.
pub fn reply_from_wire(reply: v1::VolumeReply) -> Result<Reply, BadMessage> {
    use volume_reply::Kind;
    Ok(match reply.kind.ok_or(BadMessage { field: "kind" })? {
        Kind::Sizes(sizes) => Reply::Sizes(sizes.items.into_iter().map(|size| size.bytes).collect()),
        Kind::Inspections(inspections) => {
            Reply::Inspections(inspections.items.into_iter().map(inspection_from_wire).collect())
        }
        Kind::Answers(answers) => Reply::Answers(answers.items),
        Kind::States(states) => {
            let states = states.items.into_iter().map(|state| state.data.map(state_from_wire).transpose());
            Reply::States(states.collect::<Result<_, _>>()?)
        }
        Kind::ProbePlaced(_) => Reply::ProbePlaced,
        Kind::ProbeFound(is_found) => Reply::ProbeFound(is_found),
        Kind::Port(port) => Reply::Port(port_from_wire(port)?),
        Kind::ReadBytes(bytes) => Reply::Progress(Progress::Read(bytes)),
        Kind::PassDone(_) => Reply::Progress(Progress::PassDone),
        Kind::Archive(bytes) => Reply::Archive(bytes),
    })
}

fn ticket_to_wire(ticket: Ticket) -> v1::VolumeTicket {
    let [secret_first, secret_second] = ticket.secret;
    v1::VolumeTicket { id: ticket.id, secret_first, secret_second }
}

fn ticket_from_wire(ticket: v1::VolumeTicket) -> Ticket {
    Ticket { id: ticket.id, secret: [ticket.secret_first, ticket.secret_second] }
}

fn port_from_wire(port: u32) -> Result<u16, BadMessage> {
    u16::try_from(port).map_err(|_| BadMessage { field: "port" })
}

fn inspection_to_wire(inspection: Inspection) -> v1::VolumeInspection {
    let Inspection { has_data, bytes, device, available, forbidden } = inspection;
    v1::VolumeInspection { has_data, bytes, device, available, forbidden }
}

fn inspection_from_wire(inspection: v1::VolumeInspection) -> Inspection {
    let v1::VolumeInspection { has_data, bytes, device, available, forbidden } = inspection;
    Inspection { has_data, bytes, device, available, forbidden }
}

fn state_to_wire(state: DataState) -> v1::DataState {
    let content = match state.content {
        DataContent::Missing => v1::DataContent::Missing,
        DataContent::Empty => v1::DataContent::Empty,
        DataContent::Files => v1::DataContent::Files,
        DataContent::NotDirectory => v1::DataContent::NotDirectory,
    };
    let id = v1::DataId { mark: state.id.mark, file_system: state.id.file_system };
    v1::DataState { id: Some(id), content: content.into(), flag: flag_to_wire(state.flag) }
}

fn state_from_wire(state: v1::DataState) -> Result<DataState, BadMessage> {
    let content = match v1::DataContent::try_from(state.content) {
        Ok(v1::DataContent::Missing) => DataContent::Missing,
        Ok(v1::DataContent::Empty) => DataContent::Empty,
        Ok(v1::DataContent::Files) => DataContent::Files,
        Ok(v1::DataContent::NotDirectory) => DataContent::NotDirectory,
        Ok(v1::DataContent::Unspecified) | Err(_) => return Err(BadMessage { field: "content" }),
    };
    let v1::DataId { mark, file_system } = state.id.ok_or(BadMessage { field: "id" })?;
    Ok(DataState { id: DataId { mark, file_system }, content, flag: flag_from_wire(state.flag)? })
}

fn flag_to_wire(flag: Option<DataFlag>) -> i32 {
    let flag = match flag {
        None => v1::DataFlag::Unspecified,
        Some(DataFlag::Filled) => v1::DataFlag::Filled,
        Some(DataFlag::Superseded) => v1::DataFlag::Superseded,
        Some(DataFlag::Settled) => v1::DataFlag::Settled,
    };
    flag.into()
}

fn flag_from_wire(flag: i32) -> Result<Option<DataFlag>, BadMessage> {
    match v1::DataFlag::try_from(flag) {
        Ok(v1::DataFlag::Unspecified) => Ok(None),
        Ok(v1::DataFlag::Filled) => Ok(Some(DataFlag::Filled)),
        Ok(v1::DataFlag::Superseded) => Ok(Some(DataFlag::Superseded)),
        Ok(v1::DataFlag::Settled) => Ok(Some(DataFlag::Settled)),
        Err(_) => Err(BadMessage { field: "flag" }),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::model::VolumeSource;

    fn transmit<M: prost::Message + Default>(message: M) -> M {
        M::decode(message.encode_to_vec().as_slice()).unwrap()
    }

    #[test]
    fn every_operation_round_trips() {
        let ticket = Ticket { id: 1, secret: [2, u64::MAX] };
        for operation in [
            Operation::Measure,
            Operation::Inspect,
            Operation::Find,
            Operation::Examine,
            Operation::Mark(None),
            Operation::Mark(Some(DataFlag::Superseded)),
            Operation::Probe(0),
            Operation::FindProbe(7),
            Operation::SetAside("a".into()),
            Operation::PutBack("b".into()),
            Operation::CopyBack("c".into()),
            Operation::RemoveAside("d".into()),
            Operation::Create,
            Operation::Remove,
            Operation::Receive(ticket),
            Operation::Send { to: NodeId(3), port: u16::MAX, ticket },
            Operation::Export { is_stopped: false },
            Operation::Export { is_stopped: true },
            Operation::Import,
        ] {
            let volumes = vec![Volume::new(VolumeSource::Docker("data".into()))];
            let request = Request { namespace: "shop".into(), volumes, operation, transfer: Some(9) };
            assert_eq!(request_from_wire(transmit(request_to_wire(request.clone()))), Ok(request));
        }
    }

    #[test]
    fn every_input_and_reply_round_trips() {
        let archive = Bytes::from_static(b"tar");
        for input in
            [Input::Pass(Pass::Live), Input::Pass(Pass::Last), Input::Archive(archive.clone()), Input::End]
        {
            assert_eq!(input_from_wire(transmit(input_to_wire(input.clone()))), Ok(input));
        }

        let id = DataId { mark: Some(0), file_system: None };
        let state = |content, flag| Some(DataState { id, content, flag });
        let inspection =
            Inspection { has_data: true, bytes: 1, device: 2, available: 3, forbidden: Some("x".into()) };
        for reply in [
            Reply::Sizes(vec![None, Some(0), Some(5)]),
            Reply::Inspections(vec![Inspection::default(), inspection]),
            Reply::Answers(Vec::new()),
            Reply::Answers(vec![false, true]),
            Reply::States(vec![
                None,
                state(DataContent::Missing, None),
                state(DataContent::Empty, Some(DataFlag::Settled)),
                state(DataContent::Files, Some(DataFlag::Filled)),
                state(DataContent::NotDirectory, Some(DataFlag::Superseded)),
            ]),
            Reply::ProbePlaced,
            Reply::ProbeFound(false),
            Reply::Port(4000),
            Reply::Progress(Progress::Read(0)),
            Reply::Progress(Progress::PassDone),
            Reply::Archive(archive),
        ] {
            assert_eq!(reply_from_wire(transmit(reply_to_wire(reply.clone()))), Ok(reply));
        }
    }

    #[test]
    fn unknown_values_are_errors() {
        assert!(request_from_wire(v1::VolumeRequest::default()).is_err());
        assert!(input_from_wire(v1::VolumeInput::default()).is_err());
        assert!(reply_from_wire(v1::VolumeReply::default()).is_err());
        assert!(flag_from_wire(99).is_err());
        for content in [0, 99] {
            assert!(
                state_from_wire(v1::DataState { id: Some(v1::DataId::default()), content, flag: 0 }).is_err()
            );
        }
    }
}
