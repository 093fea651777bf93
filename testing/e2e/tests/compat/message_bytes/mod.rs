//! A message keeps its bytes on its way from each of our clients to each other one.

use std::io::{Seek, Write};
use std::process::{Command, Output};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_client::TopicOptions;
use quorate_harness::clients::http::Request;
use quorate_harness::process::{WAIT_MAX, quorate};
use quorate_harness::programs::{python, require_success};
use quorate_harness::{Cluster, Member};
use serde_json::{Value, json};

const TOPIC: &str = "samples";

const SCRIPT: &str = include_str!("client.py");

#[derive(Clone, Copy, Debug)]
enum Client {
    /// The Rust client, which uses gRPC.
    Rust,
    Rest,
    CommandLine,
    Python,
    Asyncio,
}

/// The type that a client uses for a message, if it has more than bytes.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Text,
    Json,
    Bytes,
}

impl Kind {
    fn rest_encoding(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
            Self::Bytes => "base64",
        }
    }

    fn python_codec(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
            Self::Bytes => "bytes",
        }
    }
}

#[derive(Debug)]
struct Sample {
    kind: Kind,
    bytes: Vec<u8>,
}

/// Returns messages that a client could mistake for another kind, trim, quote or encode.
fn samples() -> Vec<Sample> {
    let texts = ["hello", "42", "\"quoted\"", " grüße \\n 🦀\r\n\n"];
    // The JSON is compact and sorted, so that a client writes a parsed value with the same bytes.
    let documents = [r#"{"a":[1,2.5,null,true],"b":"ü\n"}"#, r#""hello""#, "42"];
    let binaries = [Vec::from_iter(0..=u8::MAX), b"aGk=".to_vec(), b"\xff\0\n".to_vec()];

    let mut samples = Vec::new();
    samples.extend(texts.map(|text| Sample { kind: Kind::Text, bytes: text.into() }));
    samples.extend(documents.map(|text| Sample { kind: Kind::Json, bytes: text.into() }));
    samples.extend(binaries.map(|bytes| Sample { kind: Kind::Bytes, bytes }));
    samples
}

impl Client {
    async fn send(self, member: &Member, samples: &[Sample]) {
        match self {
            Self::Rust => {
                let bodies = samples.iter().map(|sample| sample.bytes.clone());
                member.client(WAIT_MAX).append(TOPIC, bodies).await.unwrap();
            }
            Self::Rest => samples.iter().for_each(|sample| send_rest(member, sample)),
            Self::CommandLine => samples.iter().for_each(|sample| send_command(member, sample)),
            Self::Python => send_python(member, "blocking", samples),
            Self::Asyncio => send_python(member, "asyncio", samples),
        }
    }

    /// Takes one message of each kind in `kinds`, and returns their bytes.
    async fn take(self, member: &Member, kinds: &[Kind]) -> Vec<Vec<u8>> {
        match self {
            Self::Rust => {
                let max = u32::try_from(kinds.len()).unwrap();
                let messages =
                    member.client(WAIT_MAX).pop(TOPIC, max, Some(Duration::ZERO)).await.unwrap();
                messages.iter().map(|message| message.body.to_vec()).collect()
            }
            Self::Rest => kinds.iter().map(|kind| take_rest(member, *kind)).collect(),
            Self::CommandLine => kinds.iter().map(|_| take_command(member)).collect(),
            Self::Python => take_python(member, "blocking", kinds),
            Self::Asyncio => take_python(member, "asyncio", kinds),
        }
    }
}

fn send_rest(member: &Member, sample: &Sample) {
    let message: Value = match sample.kind {
        Kind::Text => str::from_utf8(&sample.bytes).unwrap().into(),
        Kind::Json => serde_json::from_slice(&sample.bytes).unwrap(),
        Kind::Bytes => STANDARD.encode(&sample.bytes).into(),
    };
    let path = format!("/message?encoding={}", sample.kind.rest_encoding());
    let body = json!({"topic": TOPIC, "message": message}).to_string();

    let answer = Request::new("PUT", &path).body(body).send(member.client_port).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
}

fn take_rest(member: &Member, kind: Kind) -> Vec<u8> {
    let path = format!("/message/{TOPIC}?encoding={}", kind.rest_encoding());
    let answer = Request::new("GET", &path).send(member.client_port).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");

    let message = answer.json()["message"].take();
    match kind {
        Kind::Text => message.as_str().unwrap().into(),
        Kind::Json => message.to_string().into(),
        Kind::Bytes => STANDARD.decode(message.as_str().unwrap()).unwrap(),
    }
}

fn send_command(member: &Member, sample: &Sample) {
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(&sample.bytes).unwrap();
    input.rewind().unwrap();

    output_of(quorate(&["send", TOPIC, "--endpoints", &member.client_url()]).stdin(input));
}

fn take_command(member: &Member) -> Vec<u8> {
    output_of(&mut quorate(&["take", TOPIC, "--raw", "--endpoints", &member.client_url()]))
}

fn send_python(member: &Member, interface: &str, samples: &[Sample]) {
    let argument = |sample: &Sample| {
        format!("{}:{}", sample.kind.python_codec(), STANDARD.encode(&sample.bytes))
    };
    output_of(script(member).args([interface, "send"]).args(samples.iter().map(argument)));
}

fn take_python(member: &Member, interface: &str, kinds: &[Kind]) -> Vec<Vec<u8>> {
    let codecs = kinds.iter().map(|kind| kind.python_codec());
    let output = output_of(script(member).args([interface, "take"]).args(codecs));

    let lines = String::from_utf8(output).unwrap();
    lines.lines().map(|line| STANDARD.decode(line).unwrap()).collect()
}

/// Returns the command that runs `client.py`, with its first two arguments.
fn script(member: &Member) -> Command {
    let mut command = python();
    command.args(["-c", SCRIPT, &member.client_url(), TOPIC]);
    command
}

/// Runs a command that must succeed, and returns its exact output.
fn output_of(command: &mut Command) -> Vec<u8> {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{status}: {}", String::from_utf8_lossy(&stderr));
    stdout
}

/// Sends all samples from each of these clients to each, including itself.
async fn exchange(clients: &[Client]) {
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    member.client(WAIT_MAX).create_topic(TOPIC, TopicOptions::new()).await.unwrap();

    let samples = samples();
    let kinds: Vec<_> = samples.iter().map(|sample| sample.kind).collect();
    let expected: Vec<_> = samples.iter().map(|sample| sample.bytes.clone()).collect();

    for sender in clients {
        for receiver in clients {
            sender.send(member, &samples).await;
            let received = receiver.take(member, &kinds).await;
            assert_eq!(received, expected, "from {sender:?} to {receiver:?}");
        }
    }
}

#[tokio::test]
#[ignore = "needs Python with the dependencies of the package"]
async fn text_json_and_bytes_pass_from_each_client_to_each_other_one() {
    let need = "the dependencies of the Python package; run 'pip install ./python'";
    require_success(python().args(["-c", "import quorate.aio"]), need);

    exchange(&[Client::Rust, Client::Rest, Client::CommandLine, Client::Python, Client::Asyncio])
        .await;
}
