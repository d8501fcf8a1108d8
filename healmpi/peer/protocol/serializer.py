"""Turns the messages of messages.py into bytes and back, by way of the frames of wire_format.py."""

from typing import Any, assert_never

import numpy as np

from healmpi.messages import Message
from healmpi.peer.protocol import messages, wire_format
from healmpi.peer.protocol.description import PROTOCOL_NAME
from healmpi.peer.protocol.messages import NO_SCHEMA, Body, Envelope, Header
from healmpi.peer.protocol.wire_format import Code, Frame
from healmpi.transport.wire import WireError

TEXT = "text"
ORIGIN = "origin"
HISTORY = "history"
END = "end"
VERSIONS = "versions"
ACCESS_LOG = "access"
"""Keys of a frame's texts."""

WANTS_REPORT = 1
WANTS_VERSIONS = 2
"""The `part` of a frame with a progress table that asks for an answer."""


def serialize(envelope: Envelope) -> tuple[Any, ...]:
    """The bytes of an envelope in a row of buffers. A vector is one of them, and is not copied."""
    return wire_format.buffers_of(_frame_of(*envelope))


def deserialize(data: Any) -> Envelope:
    """Read any bytes. A vector in the result is a view of them. Raises WireError."""
    frame = wire_format.decode(data)
    return Envelope(frame.header, _body_of(frame))


def _frame_of(header: Header, body: Body) -> Frame:
    match body:
        case messages.Batch(batch, addresses):
            return Frame(Code.BATCH, header, addresses=addresses, batch=batch)
        case messages.RoundMessage(message, addresses):
            return Frame(Code.ROUND, header, addresses=addresses, message=message)
        case messages.Hello(sent_at, addresses, final_digests):
            return Frame(Code.HELLO, header, sent_at, addresses, final_digests)
        case messages.HelloReply(sent_at):
            return Frame(Code.HELLO_REPLY, header, sent_at)
        case messages.Goodbye(final_digests):
            return Frame(Code.GOODBYE, header, texts=final_digests)
        case messages.AddressRequest(called):
            return Frame(Code.ADDRESS_REQUEST, header, addresses=[called])
        case messages.AddressReply(called):
            return Frame(Code.ADDRESS_REPLY, header, addresses=[called])
        case messages.PieceRequest(index):
            return Frame(Code.PIECE_REQUEST, header, part=index)
        case messages.Piece():
            return _frame_of_piece(header, body)
        case messages.Refusal(description):
            return Frame(Code.REFUSAL, header, texts=description)
        case messages.SchemaRequest(description):
            return Frame(Code.HELLO, header, texts=description)
        case messages.SchemaReply(schema):
            return Frame(Code.SCHEMA, header, texts={TEXT: schema})
        case messages.SchemaRejection(reason):
            return Frame(Code.REFUSAL, header, texts={TEXT: reason})
        case messages.Invitation():
            return Frame(Code.INVITATION, header)
        case messages.ProgressReport(table):
            return Frame(Code.PROGRESS, header, texts={TEXT: table})
        case messages.ProgressRequest(table):
            return Frame(Code.PROGRESS, header, texts={TEXT: table}, part=WANTS_REPORT)
        case messages.VersionsRequest(table):
            return Frame(Code.PROGRESS, header, texts={TEXT: table}, part=WANTS_VERSIONS)
        case messages.VersionsReply(table, versions):
            return Frame(Code.PROGRESS, header, texts={TEXT: table, VERSIONS: versions})
        case messages.StatusRequest():
            return Frame(Code.STATUS_REQUEST, header)
        case messages.StatusReply(table, protocol, access_log):
            texts = {PROTOCOL_NAME: protocol, TEXT: table, ACCESS_LOG: access_log}
            return Frame(Code.PROGRESS, header, texts=texts)
    assert_never(body)


def _frame_of_piece(header: Header, piece: messages.Piece) -> Frame:
    texts = {TEXT: piece.progress_table, ORIGIN: piece.origin, HISTORY: piece.history}
    if piece.end:
        texts[END] = piece.end
    message = Message(
        kind=0,
        source=0,
        target=0,
        cycle=0,
        tick=0,
        payload=piece.values,
        number=piece.carried_bytes,
    )
    return Frame(
        Code.PIECE,
        header,
        stamp=int(piece.keeps_mean),
        addresses=piece.addresses,
        texts={**piece.frozen_digests, **texts},
        part=piece.index,
        message=message,
    )


def _body_of(frame: Frame) -> Body:
    lacks_schema = frame.header.schema_hash == NO_SCHEMA
    match frame.code:
        case Code.BATCH if frame.batch:
            return messages.Batch(frame.batch, frame.addresses)
        case Code.ROUND if frame.message:
            return messages.RoundMessage(frame.message, frame.addresses)
        case Code.HELLO if lacks_schema:
            return messages.SchemaRequest(frame.texts)
        case Code.HELLO:
            return messages.Hello(frame.stamp, frame.addresses, frame.texts)
        case Code.HELLO_REPLY:
            return messages.HelloReply(frame.stamp)
        case Code.GOODBYE:
            return messages.Goodbye(frame.texts)
        case Code.ADDRESS_REQUEST if frame.addresses:
            return messages.AddressRequest(frame.addresses[0])
        case Code.ADDRESS_REPLY if frame.addresses:
            return messages.AddressReply(frame.addresses[0])
        case Code.PIECE_REQUEST:
            return messages.PieceRequest(frame.part)
        case Code.PIECE if frame.message and type(frame.message.payload) is np.ndarray:
            return _piece_of(frame, frame.message)
        case Code.REFUSAL if lacks_schema and TEXT in frame.texts:
            return messages.SchemaRejection(frame.texts[TEXT])
        case Code.REFUSAL:
            return messages.Refusal(frame.texts)
        case Code.SCHEMA:
            return messages.SchemaReply(frame.texts.get(TEXT, ""))
        case Code.INVITATION:
            return messages.Invitation()
        case Code.PROGRESS:
            return _progress_of(frame)
        case Code.STATUS_REQUEST:
            return messages.StatusRequest()
    raise WireError(f"a frame with the code {frame.code} lacks its content")


def _piece_of(frame: Frame, message: Message) -> messages.Piece:
    texts = frame.texts
    return messages.Piece(
        index=frame.part,
        values=message.payload,
        carried_bytes=message.number,
        addresses=frame.addresses,
        frozen_digests={
            name: texts[name] for name in texts if name not in (TEXT, ORIGIN, HISTORY, END)
        },
        progress_table=texts.get(TEXT, ""),
        origin=texts.get(ORIGIN, ""),
        history=texts.get(HISTORY, ""),
        keeps_mean=bool(frame.stamp),
        end=texts.get(END, ""),
    )


def _progress_of(frame: Frame) -> Body:
    table = frame.texts.get(TEXT, "")
    if PROTOCOL_NAME in frame.texts:
        return messages.StatusReply(
            table, frame.texts[PROTOCOL_NAME], frame.texts.get(ACCESS_LOG, "[]")
        )
    if VERSIONS in frame.texts:
        return messages.VersionsReply(table, frame.texts[VERSIONS])
    if frame.part == WANTS_REPORT:
        return messages.ProgressRequest(table)
    if frame.part == WANTS_VERSIONS:
        return messages.VersionsRequest(table)
    return messages.ProgressReport(table)
