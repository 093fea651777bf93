//! The common name of a client certificate as the user.

use quorate_harness::Cluster;
use quorate_harness::clients::caller::{Caller, gateway_body};
use quorate_harness::tenants::{ANONYMOUS, BAD_TOKEN, DENIED};
use serde_json::json;

use super::World;

#[tokio::test]
async fn a_certificate_names_the_user_except_in_the_gateway_and_for_other_sites() {
    let world = World::start_with(Cluster::new_tls(1), &["--cors=*"]).await;
    let holder =
        |name| Caller::new(world.cluster.members[0].channel_with(world.cluster.pki().client(name)));
    let alice = holder("alice");
    let own = json!({"key": "shop/k"});
    let other = json!({"key": "bank/k"});
    alice.ok("Put", own.clone()).await;
    alice.fails("Range", other.clone(), DENIED).await;
    holder("mallory").fails("Range", own.clone(), DENIED).await;
    // This caller has root's certificate and alice's token.
    world.alice.fails("Range", other, DENIED).await;
    alice.with("token", "forged.1").fails("Range", own.clone(), BAD_TOKEN).await;
    assert!(alice.gateway("Range", "kv/range", own.clone()).await.text().await.contains(ANONYMOUS));
    assert_eq!(alice.http("GET /kv/shop/k", "").await.status, 200);
    let page = alice.with("origin", "https://other.test");
    assert_eq!(page.http("GET /kv/shop/k", "").await.status, 401);
    page.fails("Put", own.clone(), ANONYMOUS).await;

    // A stream that began without users keeps the watchers that its certificate allows.
    world.root.ok("AuthDisable", json!({})).await;
    let mut stream = alice.watch(&["shop/k", "bank/k"]).await;
    alice.ok("AuthEnable", json!({})).await;
    let response = stream.watched().await;
    assert_eq!((response.watch_id, response.canceled), (1, true));
    alice.ok("Put", own).await;
    assert_eq!(stream.watched().await.events.len(), 1);
}

#[tokio::test]
async fn a_certificate_without_a_user_allows_only_the_member_list_and_the_status() {
    let world = World::start_with(Cluster::new_tls(1), &[]).await;
    let holder = world.cluster.members[0].channel_with(world.cluster.pki().client("mallory"));
    let holder = Caller::new(holder);
    for (method, path, is_allowed) in [
        ("MemberList", "cluster/member/list", true),
        ("Status", "maintenance/status", true),
        ("LeaseLeases", "lease/leases", false),
        ("UserList", "auth/user/list", false),
    ] {
        let status = holder.gateway(method, path, json!({})).await.status;
        assert_eq!(status == 200, is_allowed, "{method}");
    }
    holder.ok("MemberList", json!({})).await;
    holder.with("token", "forged.1").fails("MemberList", json!({}), BAD_TOKEN).await;
    assert_ne!(holder.http("GET /cluster", "").await.status, 200);
}

#[tokio::test]
async fn the_paths_of_the_console_accept_a_certificate_only_from_the_own_page() {
    let world = World::start_with(Cluster::new_tls(1), &["--cors=*"]).await;
    let member = &world.cluster.members[0];
    let alice = Caller::new(member.channel_with(world.cluster.pki().client("alice")));
    let put = async |caller: &Caller, key: &str| {
        let body = gateway_body("Put", json!({ "key": key }));
        caller.http("POST /quorate/v3/kv/put", body).await.text().await
    };

    let own_origin = format!("https://127.0.0.1:{}", member.client_port);
    let own_page = alice.with("origin", &own_origin).with("sec-fetch-site", "same-origin");
    for caller in [&alice, &own_page] {
        let answer = put(caller, "shop/k").await;
        assert!(answer.contains("revision"), "{answer}");
        assert!(put(caller, "bank/k").await.contains(DENIED));
    }

    // A form in a sandbox has the origin `null`. Anyone can forge a page without TLS.
    let clear_origin = own_origin.replace("https", "http");
    for origin in ["https://other.test", "https://127.0.0.1:1", "null", &clear_origin] {
        let answer = put(&alice.with("origin", origin), "shop/k").await;
        assert!(answer.contains(ANONYMOUS), "{origin}: {answer}");
    }

    // A frame sends no origin, and its page can learn whether the key exists.
    for (site, status) in [("cross-site", 401), ("same-site", 401), ("none", 200)] {
        let frame = alice.with("sec-fetch-site", site).with("sec-fetch-mode", "navigate");
        assert_eq!(frame.http("GET /kv/shop/k", "").await.status, status, "{site}");
    }
}
