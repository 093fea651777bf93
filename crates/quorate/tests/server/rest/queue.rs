//! The routes of the queue: their two styles, their encodings, and the life of a job.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_harness::process::WAIT_MAX;
use quorate_servers::{Cluster, Member};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::client::{assert_fails, fields_of, send_line};

const DONE: &str = r#"{"success":true}"#;
const REJECTED: &str = r#"{"success":false}"#;

/// Starts a member with the topic `t`.
async fn start() -> Cluster {
    let cluster = Cluster::start(1).await;
    fields_of(&cluster.members[0], r#"PUT /topic?details=true {"topic":"t"}"#).await;
    cluster
}

/// Returns the messages of a response without their times, which depend on the host's clock.
async fn messages_of(member: &Member, call: &str) -> Value {
    let mut messages = fields_of(member, call).await["messages"].take();
    for message in messages.as_array_mut().unwrap() {
        message.as_object_mut().unwrap().remove("sent_at").expect("each message has the field");
    }
    messages
}

#[tokio::test(start_paused = true)]
async fn requests_without_details_keep_their_exact_bytes() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    let delivered = r#"{"success":true,"message":"a","delivery":1,"delivery_count":1}"#;
    let not_in_flight = concat!(
        r#"{"success":false,"error":"delivery 1 is not running in this topic; pass the "#,
        "'delivery' that /take returned, not the 'id'. If you did, it has been nacked, or its ",
        "message has been redriven or removed\"}\n"
    );
    for (call, status, body, kind) in [
        (r#"PUT /topic {"topic":"t"}"#, 200, DONE, None),
        (r#"PUT /topic {"topic":"t"}"#, 409, REJECTED, Some("TopicExists")),
        ("GET /topic", 200, r#"{"success":true,"topics":["t"]}"#, None),
        (r#"PUT /message {"topic":"none","message":1}"#, 404, REJECTED, Some("TopicNotFound")),
        ("GET /message/none", 404, REJECTED, Some("TopicNotFound")),
        ("GET /message/none?wait_ms=1", 404, REJECTED, Some("TopicNotFound")),
        ("GET /message/t", 404, REJECTED, None),
        (r#"PUT /message {"topic":"t","message":"a"}"#, 200, DONE, None),
        (r#"PUT /message {"topic":"t","message":[1,  2.50]}"#, 200, DONE, None),
        ("GET /topic/t", 200, r#"{"success":true,"topic":"t","length":2}"#, None),
        ("GET /message/t?ack_within_ms=600000", 200, delivered, None),
        ("GET /message/t", 200, r#"{"success":true,"message":[1,  2.50]}"#, None),
        (r#"POST /ack {"topic":"t","delivery":1}"#, 200, "{\"success\":true}\n", None),
        (r#"POST /ack {"topic":"t","delivery":1}"#, 404, not_in_flight, None),
    ] {
        let answer = send_line(member, call).await;
        assert_eq!((answer.status, answer.body.as_str()), (status, body), "{call}");
        assert_eq!(answer.header("quorate-error-kind"), kind, "{call}");
    }

    // Such a client also keeps the guessed form of a message that is not JSON.
    member.client(WAIT_MAX).append("t", [&b"plain"[..], b"\0\xff"]).await.unwrap();
    for guess in ["plain", "AP8="] {
        let expected = format!(r#"{{"success":true,"message":"{guess}"}}"#);
        assert_eq!(send_line(member, "GET /message/t").await.body, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn details_add_ids_and_distinguish_an_empty_topic_from_a_missing_one() {
    let cluster = start().await;
    let member = &cluster.members[0];

    let sent = fields_of(member, r#"PUT /message?details=true {"topic":"t","message":7}"#).await;
    assert_eq!(sent, json!({"id": 1}));
    let taken = fields_of(member, "GET /message/t?details=true").await;
    assert!(taken["id"] == 1 && taken["message"] == 7, "{taken}");

    let missing = Some("TopicNotFound");
    assert_fails(member, "GET /message/t?details=true", 404, None).await;
    assert_fails(member, "GET /message/none?details=true", 404, missing).await;
    assert_fails(member, "GET /topic/none?details=true", 404, missing).await;
    assert_fails(member, r#"POST /take {"topic":"none"}"#, 404, missing).await;
    assert_eq!(messages_of(member, r#"POST /take {"topic":"t","wait_ms":1}"#).await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn text_json_and_binary_messages_keep_their_bytes_between_rest_and_grpc() {
    let cluster = start().await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);

    // Each case has the bytes, and whether they are exactly one JSON value.
    let all_bytes = Vec::from_iter((0..=255_u8).cycle().take(20_000));
    let cases: [(&[u8], bool); 8] = [
        (b"test", false),
        (b"", false),
        ("é\n\0\"".as_bytes(), false),
        (b"{} {}", false),
        (b"123", true),
        (b"\"quoted\"", true),
        (b"{\"a\": [1,  2.50]}", true),
        (&all_bytes, false),
    ];

    for (bytes, is_json) in cases {
        let text = str::from_utf8(bytes).ok();
        let base64 = json!(STANDARD.encode(bytes)).to_string();
        let string = text.map(|text| json!(text).to_string());
        let forms = [
            ("json", if is_json { text.map(str::to_owned) } else { string.clone() }),
            ("text", string),
            ("base64", Some(base64.clone())),
        ];

        for (encoding, form) in forms {
            let field = match &form {
                Some(form) => format!(r#","message":{form},"#),
                None => format!(r#","message_base64":{base64},"#),
            };

            client.append("t", vec![bytes.to_vec(); 2]).await.unwrap();
            for call in [
                format!("GET /messages/t?encoding={encoding}"),
                format!("GET /message/t?details=true&encoding={encoding}"),
                format!(r#"POST /take?encoding={encoding} {{"topic":"t"}}"#),
            ] {
                assert!(send_line(member, &call).await.body.contains(&field), "{call}: {text:?}");
            }

            // As a JSON string, plain text would be stored with quotes.
            let Some(form) = form.filter(|_| is_json || encoding != "json") else { continue };
            let message = format!(r#"{{"topic":"t","message":{form}}}"#);
            for call in [
                format!("PUT /message?details=true&encoding={encoding} {message}"),
                format!(r#"PUT /messages?encoding={encoding} {{"topic":"t","messages":[{form}]}}"#),
                format!(r#"POST /txn?encoding={encoding} {{"send":[{message}]}}"#),
            ] {
                fields_of(member, &call).await;
                let taken = client.pop("t", 1, Some(Duration::ZERO)).await.unwrap();
                assert!(taken[0].body == bytes, "{encoding}: {text:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_is_extended_given_back_and_acknowledged() {
    let cluster = start().await;
    let member = &cluster.members[0];
    let sent = fields_of(member, r#"PUT /messages {"topic":"t","messages":["a","b","c"]}"#).await;
    assert_eq!(sent, json!({"ids": [1, 2, 3]}));

    let take = r#"POST /take {"topic":"t","max":2,"ack_within_ms":600000}"#;
    let taken = messages_of(member, take).await;
    assert_eq!(taken[1], json!({"id": 2, "message": "b", "delivery": 2, "delivery_count": 1}));

    let extend = r#"POST /extend {"topic":"t","deliveries":[1,9],"ack_within_ms":900000}"#;
    assert_eq!(fields_of(member, extend).await, json!({"unknown": [9]}));
    let nack = r#"POST /nack {"topic":"t","delivery":2,"delay_ms":3600000}"#;
    assert_eq!(fields_of(member, nack).await, json!({}));
    assert_fails(member, nack, 404, None).await;

    let listed = messages_of(member, "GET /messages/t?max=9&all_states=true").await;
    let expected = json!([
        {"id": 1, "message": "a", "state": "running", "delivery_count": 1},
        {"id": 2, "message": "b", "state": "delayed", "delivery_count": 1},
        {"id": 3, "message": "c", "state": "waiting", "delivery_count": 0},
    ]);
    assert_eq!(listed, expected);
    let rest = messages_of(member, "GET /messages/t?max=9&all_states=true&after_id=2").await;
    assert_eq!(rest, json!([expected[2]]));
    assert_eq!(messages_of(member, "GET /messages/t?max=9&id=2").await, json!([expected[1]]));
    assert_eq!(messages_of(member, "GET /messages/t?id=0").await, json!([]));

    let listed = fields_of(member, "GET /topic?details=true").await;
    assert!(listed["usage_max"].as_u64().unwrap() > 0);
    let shown = fields_of(member, "GET /topic/t?details=true").await;
    for (name, count) in [("waiting", 1), ("delayed", 1), ("running", 1), ("bytes", 9)] {
        assert!(shown[name] == count && listed["topics"][0][name] == count, "{name}: {shown}");
    }

    let ack = r#"POST /ack {"topic":"t","deliveries":[1,2]}"#;
    assert_eq!(fields_of(member, ack).await, json!({"unknown": [2]}));
    assert_eq!(fields_of(member, "DELETE /topic/t").await, json!({"deleted": 2}));
}

#[tokio::test(start_paused = true)]
async fn a_dead_message_keeps_its_id_and_its_error() {
    let cluster = start().await;
    let member = &cluster.members[0];
    let settings = json!({"max_deliveries": 1, "max_age_ms": 1000});
    let updated = fields_of(member, &format!("PATCH /topic/t {settings}")).await;
    assert_eq!(updated["settings"], settings);

    fields_of(member, r#"PUT /messages {"topic":"t","messages":[7,8,9]}"#).await;
    fields_of(member, r#"POST /take {"topic":"t","max":2,"ack_within_ms":600000}"#).await;
    fields_of(member, r#"POST /nack {"topic":"t","delivery":1,"error":"no customer"}"#).await;
    fields_of(member, r#"POST /nack {"topic":"t","delivery":2,"permanent":true}"#).await;
    sleep(Duration::from_secs(3)).await;

    let dead = messages_of(member, "GET /messages/t?state=dead&max=9").await;
    let reasons = ["max_deliveries", "permanent_failure", "max_age"];
    for (index, reason) in reasons.into_iter().enumerate() {
        assert!(dead[index]["state"] == "dead" && dead[index]["dead_reason"] == reason, "{dead}");
    }
    assert_eq!(messages_of(member, "GET /messages/t?state=dead&after_id=2").await[0], dead[2]);

    fields_of(member, r#"POST /redrive {"topic":"t"}"#).await;
    let taken = messages_of(member, r#"POST /take {"topic":"t"}"#).await;
    assert_eq!(taken, json!([{"id": 1, "message": 7, "last_error": "no customer"}]));
}

#[tokio::test(start_paused = true)]
async fn redrive_and_purge_change_only_the_selected_messages() {
    let cluster = start().await;
    let member = &cluster.members[0];
    fields_of(member, r#"PUT /messages {"topic":"t","messages":[1,2,3,4,5,6]}"#).await;
    fields_of(member, r#"POST /take {"topic":"t","max":5,"ack_within_ms":600000}"#).await;
    fields_of(member, r#"POST /nack {"topic":"t","deliveries":[1,2,3,4],"permanent":true}"#).await;

    for (path, selection, expected) in [
        ("redrive", r#""ids":[]"#, json!({"moved": 0, "remaining": 4, "last_id": 0})),
        ("redrive", r#""after_id":9"#, json!({"moved": 0, "remaining": 4, "last_id": 0})),
        ("redrive", r#""ids":[2,5]"#, json!({"moved": 1, "remaining": 3, "last_id": 2})),
        ("purge", r#""ids":[]"#, json!({"purged": 0, "remaining": 0})),
        ("purge", r#""state":"dead","ids":[]"#, json!({"purged": 0, "remaining": 0})),
        ("purge", r#""state":"dead","ids":[1,2]"#, json!({"purged": 1, "remaining": 0})),
        ("purge", r#""ids":[1,3]"#, json!({"purged": 1, "remaining": 0})),
        ("purge", r#""state":"waiting""#, json!({"purged": 2, "remaining": 0})),
        ("purge", r#""all":true"#, json!({"purged": 2, "remaining": 0})),
    ] {
        let call = format!(r#"POST /{path} {{"topic":"t",{selection}}}"#);
        assert_eq!(fields_of(member, &call).await, expected, "{call}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shared_job_is_discarded_only_after_an_exclusive_run() {
    let cluster = start().await;
    let member = &cluster.members[0];
    fields_of(member, r#"PATCH /topic/t {"max_deliveries":1,"discard_dead":true}"#).await;
    fields_of(member, r#"PUT /messages {"topic":"t","messages":[7]}"#).await;

    let take = r#"POST /take {"topic":"t","shared":true,"ack_within_ms":1000,"wait_ms":5000}"#;
    assert_eq!(messages_of(member, take).await[0].get("run_exclusively"), None);
    let again = messages_of(member, take).await[0].take();
    assert_eq!(again["run_exclusively"], true);

    let delivery = &again["delivery"];
    let extend = json!({"topic": "t", "delivery": delivery, "ack_within_ms": 1, "exclusive": true});
    fields_of(member, &format!("POST /extend {extend}")).await;
    assert_eq!(messages_of(member, take).await, json!([]));
    assert_eq!(messages_of(member, "GET /messages/t?all_states=true").await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_full_topic_and_a_long_batch_are_rejected() {
    let cluster = start().await;
    let member = &cluster.members[0];
    let create = r#"PUT /topic?details=true {"topic":"small","settings":{"max_bytes":4}}"#;
    fields_of(member, create).await;

    let send = r#"PUT /message?details=true {"topic":"small","message":123}"#;
    fields_of(member, send).await;
    assert_fails(member, send, 507, Some("TopicFull")).await;

    let batch = |count: usize| {
        format!("PUT /messages {}", json!({"topic": "t", "messages": vec![0; count]}))
    };
    assert_fails(member, &batch(10_001), 400, Some("TooManyMessages")).await;
    let sent = fields_of(member, &batch(10_000)).await;
    assert_eq!(sent["ids"], json!(Vec::from_iter(1..=10_000)));
}

#[tokio::test(start_paused = true)]
async fn a_wait_takes_nothing_and_passes_an_unused_message_to_the_next_consumer() {
    let cluster = start().await;
    let member = &cluster.members[0];
    assert_eq!(fields_of(member, r#"POST /wait {"topic":"t","wait_ms":1}"#).await["ready"], false);

    let wait = async || {
        let fields = fields_of(member, r#"POST /wait {"topic":"t","wait_ms":60000}"#).await;
        assert_eq!(fields["ready"], true);
        Instant::now()
    };
    let send = async {
        sleep(Duration::from_secs(1)).await;
        fields_of(member, r#"PUT /messages {"topic":"t","messages":[1]}"#).await;
    };
    let (first, second, ()) = tokio::join!(wait(), wait(), send);

    let gap = first.max(second) - first.min(second);
    assert!((200..300).contains(&gap.as_millis()), "the message must wake one at a time: {gap:?}");
    assert_eq!(messages_of(member, r#"POST /take {"topic":"t"}"#).await[0]["message"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_behind_another_consumer_reports_the_message() {
    let cluster = start().await;
    let member = &cluster.members[0];

    let first = fields_of(member, r#"POST /wait {"topic":"t","wait_ms":60000}"#);
    let second = async {
        sleep(Duration::from_secs(1)).await;
        fields_of(member, r#"POST /wait {"topic":"t","wait_ms":1100}"#).await
    };

    // The second wait ends 100 ms after the send, while the message is still left to the first.
    let send = async {
        sleep(Duration::from_secs(2)).await;
        fields_of(member, r#"PUT /messages {"topic":"t","messages":[1]}"#).await;
    };
    let (first, second, ()) = tokio::join!(first, second, send);

    assert_eq!(first["ready"], true);
    assert_eq!(second["ready"], true);
}
