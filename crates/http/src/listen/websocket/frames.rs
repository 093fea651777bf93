//! The frames of WebSocket (RFC 6455, section 5).
//!
//! tungstenite's own socket collects each message in buffers that no budget covers. It therefore
//! only parses and formats the headers here, and the payloads pass through in pieces.

use std::io::{self, Cursor};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::Mutex;
use tokio::task::coop::consume_budget;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// The size of the read buffer, and of the largest piece of a received payload.
const PIECE_BYTES_MAX: usize = 4 * 1024;

/// The size limit of a control frame's payload.
const CONTROL_BYTES_MAX: u64 = 125;

/// An event on the receiving side.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Received {
    /// A piece of a text or binary message.
    Data(Bytes),
    /// The end of a message.
    End,
    /// A ping, with the payload that the pong must repeat.
    Ping(Bytes),
}

/// The receiving side of a socket.
pub(super) struct Reader<R> {
    stream: BufReader<R>,
    /// The unread length of the current payload.
    left: u64,
    /// The mask of the next byte and the three that follow.
    mask: [u8; 4],
    message: Message,
}

/// The progress of the current message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Message {
    /// The state between two messages.
    None,
    /// A message that needs a further frame.
    Continued,
    /// A message that ends with the current payload.
    InLastFrame,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(super) fn new(stream: R) -> Self {
        let stream = BufReader::with_capacity(PIECE_BYTES_MAX, stream);
        Self { stream, left: 0, mask: [0; 4], message: Message::None }
    }

    /// Returns the next event. If the socket must close, returns the code of the reply.
    pub(super) async fn next(&mut self) -> Result<Received, CloseCode> {
        loop {
            // One read can contain hundreds of frames, so yield to other clients.
            consume_budget().await;

            // A data frame is returned in pieces, before the next header is read.
            if self.left > 0 {
                return self.read_piece().await.map(Received::Data);
            }
            if self.message == Message::InLastFrame {
                self.message = Message::None;
                return Ok(Received::End);
            }

            let FrameHeader { opcode, is_final, .. } = self.read_header().await?;
            match opcode {
                OpCode::Data(kind) => self.begin_data_frame(kind, is_final)?,
                OpCode::Control(kind) => {
                    let payload = self.read_control_payload(is_final).await?;
                    match kind {
                        Control::Ping => return Ok(Received::Ping(payload)),
                        // An unsolicited pong needs no response (RFC 6455, 5.5.3).
                        Control::Pong => {}
                        Control::Close | Control::Reserved(_) => return Err(CloseCode::Normal),
                    }
                }
            }
        }
    }

    /// Records the header of a data frame. Fails if it neither begins nor continues a message.
    fn begin_data_frame(&mut self, kind: Data, is_final: bool) -> Result<(), CloseCode> {
        let is_expected = match kind {
            Data::Text | Data::Binary => self.message == Message::None,
            Data::Continue => self.message == Message::Continued,
            Data::Reserved(_) => false,
        };
        if !is_expected {
            return Err(CloseCode::Protocol);
        }

        self.message = if is_final { Message::InLastFrame } else { Message::Continued };
        Ok(())
    }

    /// Reads the payload of a control frame, which must be short and whole (RFC 6455, 5.5).
    async fn read_control_payload(&mut self, is_final: bool) -> Result<Bytes, CloseCode> {
        if !is_final || self.left > CONTROL_BYTES_MAX {
            return Err(CloseCode::Protocol);
        }
        self.read_piece().await
    }

    /// Reads a frame's header, and prepares to read its payload.
    async fn read_header(&mut self) -> Result<FrameHeader, CloseCode> {
        // The length of a header varies. Reading single bytes leaves the payload in the stream.
        let mut bytes = Vec::new();
        loop {
            let byte = self.stream.read_u8().await.map_err(|_| CloseCode::Away)?;
            bytes.push(byte);

            let parsed =
                FrameHeader::parse(&mut Cursor::new(&bytes)).map_err(|_| CloseCode::Protocol)?;
            let Some((header, length)) = parsed else { continue };

            // The handshake negotiates no extension, and a client must mask every frame.
            let has_extension = header.rsv1 || header.rsv2 || header.rsv3;
            if has_extension {
                return Err(CloseCode::Protocol);
            }
            self.mask = header.mask.ok_or(CloseCode::Protocol)?;
            self.left = length;
            return Ok(header);
        }
    }

    /// Reads and unmasks the next piece of the current payload.
    async fn read_piece(&mut self) -> Result<Bytes, CloseCode> {
        let length = usize::try_from(self.left).unwrap_or(usize::MAX).min(PIECE_BYTES_MAX);
        let mut piece = vec![0; length];
        self.stream.read_exact(&mut piece).await.map_err(|_| CloseCode::Away)?;
        self.left -= length as u64;

        // Each piece begins at the start of the mask, because only the last piece has a length that
        // is not a multiple of the mask's.
        for (byte, mask) in piece.iter_mut().zip(self.mask.iter().cycle()) {
            *byte ^= mask;
        }
        Ok(piece.into())
    }
}

/// The sending side of a socket.
pub(super) struct Writer<W> {
    /// The stream, which is absent after the closing frame, or after half of a frame.
    stream: Mutex<Option<W>>,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(super) fn new(stream: W) -> Self {
        Self { stream: Mutex::new(Some(stream)) }
    }

    /// Sends a piece of a text message.
    pub(super) async fn text(&self, piece: &[u8], is_first: bool, is_last: bool) -> io::Result<()> {
        let kind = if is_first { Data::Text } else { Data::Continue };
        self.send(OpCode::Data(kind), is_last, piece).await
    }

    /// Answers the ping that had this payload.
    pub(super) async fn pong(&self, payload: &[u8]) -> io::Result<()> {
        self.send(OpCode::Control(Control::Pong), true, payload).await
    }

    /// Sends the closing frame, and shuts the stream down.
    pub(super) async fn close(&self, code: CloseCode) -> io::Result<()> {
        let payload = u16::from(code).to_be_bytes();
        self.send(OpCode::Control(Control::Close), true, &payload).await
    }

    /// Sends one frame. Fails with `BrokenPipe` if no further frame may follow the last one.
    async fn send(&self, opcode: OpCode, is_final: bool, payload: &[u8]) -> io::Result<()> {
        let header = FrameHeader { opcode, is_final, ..FrameHeader::default() };
        let mut head = Vec::new();
        header.format(payload.len() as u64, &mut head).map_err(io::Error::other)?;

        // The stream is put back only after the whole frame. If this future fails or is dropped
        // earlier, no other frame can follow the partial one.
        let mut slot = self.stream.lock().await;
        let mut stream = slot.take().ok_or(io::ErrorKind::BrokenPipe)?;
        stream.write_all_buf(&mut Buf::chain(&head[..], payload)).await?;

        if opcode == OpCode::Control(Control::Close) {
            return stream.shutdown().await;
        }

        stream.flush().await?;
        *slot = Some(stream);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_invalid_frame_closes_the_socket() {
        for (frames, problem) in [
            (&b"\x81\0"[..], "no mask"),
            (b"\xc1\x80mask", "an extension"),
            (b"\x83\x80mask", "an unknown opcode"),
            (b"\x80\x80mask", "a continuation without a message"),
            (b"\x01\x80mask\x81\x80mask", "a message within a message"),
            (b"\x09\x80mask", "a fragmented ping"),
            (b"\x89\xfe\0\x7emask", "a long ping"),
        ] {
            assert_eq!(Reader::new(frames).next().await, Err(CloseCode::Protocol), "{problem}");
        }
    }

    #[tokio::test]
    async fn a_huge_frame_arrives_in_pieces() {
        let frame =
            AsyncReadExt::chain(&b"\x82\xff\x7f\0\0\0\0\0\0\0abcd"[..], tokio::io::repeat(0));
        let mut reader = Reader::new(frame);
        for _ in 0..3 {
            let piece = b"abcd".repeat(PIECE_BYTES_MAX / 4).into();
            assert_eq!(reader.next().await, Ok(Received::Data(piece)));
        }
    }
}
