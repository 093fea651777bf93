//! A name server for the members' names, which can be slow or stale (RFC 1035, section 4.1).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::MEMBERS;
use super::network::{address, former_address, host_name};

const HEADER_BYTES: usize = 12;

/// The type and the class of a question for an IPv4 address.
const ADDRESS_QUESTION: [u8; 4] = [0, 1, 0, 1];

/// An address record without its address. It refers to the name in the question, and lasts 1 s.
const RECORD: [u8; 12] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4];

#[derive(Debug, Default)]
pub(super) struct NameServer {
    /// The time before each answer.
    pub(super) delay: Cell<Duration>,
    /// The member whose name has a former address.
    pub(super) stale: Cell<Option<usize>>,
    /// The number of questions so far.
    pub(super) questions: Cell<u64>,
}

impl NameServer {
    pub(super) async fn serve(self: Rc<Self>, socket: UdpSocket) {
        let socket = Rc::new(socket);
        let mut replies = JoinSet::new();
        let mut query = [0; 512];
        loop {
            let Ok((length, caller)) = socket.recv_from(&mut query).await else { continue };
            let Some(reply) = self.reply(&query[..length]) else { continue };
            self.questions.update(|count| count + 1);

            let socket = socket.clone();
            let delay = self.delay.get();
            replies.spawn_local(async move {
                sleep(delay).await;
                drop(socket.send_to(&reply, caller).await);
            });
            while replies.try_join_next().is_some() {}
        }
    }

    /// Returns the reply to a query. Only the addresses of members have records.
    fn reply(&self, query: &[u8]) -> Option<Vec<u8>> {
        let mut labels = Vec::new();
        let mut end = HEADER_BYTES;
        while let length @ 1.. = usize::from(*query.get(end)?) {
            labels.push(String::from_utf8_lossy(query.get(end + 1..=end + length)?));
            end += 1 + length;
        }
        let question = query.get(HEADER_BYTES..end + 1 + ADDRESS_QUESTION.len())?;

        let member = (0..MEMBERS).find(|member| host_name(*member) == labels.join("."));
        let member = member.filter(|_| question.ends_with(&ADDRESS_QUESTION));

        // The header repeats the query's id, and announces an authoritative answer.
        let records = u8::from(member.is_some());
        let mut reply = vec![query[0], query[1], 0x85, 0x80, 0, 1, 0, records, 0, 0, 0, 0];
        reply.extend(question);
        if let Some(member) = member {
            let is_stale = self.stale.get() == Some(member);
            reply.extend(RECORD);
            reply.extend(if is_stale { former_address(member) } else { address(member) }.octets());
        }
        Some(reply)
    }
}
