//! Users, roles and permissions. An administrator makes one change after the other.

use quorate_client::{Client, Keys, Options, PermissionType, RangeOptions};
use quorate_harness::clients::caller::PASSWORD;

use crate::lab::{Lab, STEP_TIME_MAX, concurrently};
use crate::series::{Row, Series};
use crate::support::{Outcome, below, key_bytes};
use crate::verdict::Work::{Same, Tenfold};

/// The name of the user or the role that has many items.
const WIDE: &str = "wide";

pub(super) fn series() -> Vec<Series> {
    let users = [
        Row::new("add, each with its own role", Tenfold, add_users).needed(),
        Row::command("user list", Tenfold),
        Row::new("delete with their roles", Tenfold, delete_users),
    ];
    let permissions = [
        Row::new("grant", Tenfold, grant_permissions).needed(),
        Row::command("role get wide", Tenfold),
        Row::new("an allowed get", Same, get_as_user),
    ];
    let roles = [
        Row::new("grant", Tenfold, grant_roles).needed(),
        Row::new("an allowed get", Same, get_as_user),
    ];

    vec![
        Series::new("users", 1000, users),
        Series::new("permissions of one role", 1000, permissions),
        Series::new("roles of one user", 1000, roles),
    ]
}

/// Returns the names of all items, out of order.
fn names(lab: &Lab) -> impl Iterator<Item = String> {
    const STRIDE: u64 = 7919;
    (0..lab.size).map(|number| key_bytes(number * STRIDE % lab.size))
}

/// Adds users without passwords, whose hashes would hide all other costs.
async fn add_users(lab: &mut Lab) -> Outcome<()> {
    for name in names(lab) {
        lab.client.user_add(&name, None).await?;
        lab.client.role_add(&name).await?;
        lab.client.user_grant_role(&name, &name).await?;
    }
    Ok(())
}

async fn delete_users(lab: &mut Lab) -> Outcome<()> {
    for name in names(lab) {
        lab.client.role_delete(&name).await?;
        lab.client.user_delete(&name).await?;
    }
    Ok(())
}

async fn allow(lab: &Lab, role: &str, key: String) -> Outcome<()> {
    lab.client.role_grant_permission(role, PermissionType::Readwrite, Keys::key(key)).await?;
    Ok(())
}

async fn grant_permissions(lab: &mut Lab) -> Outcome<()> {
    lab.client.user_add(WIDE, Some(PASSWORD)).await?;
    lab.client.role_add(WIDE).await?;
    lab.client.user_grant_role(WIDE, WIDE).await?;
    lab.begin().await?;

    for key in names(lab) {
        allow(lab, WIDE, key).await?;
    }
    Ok(())
}

async fn grant_roles(lab: &mut Lab) -> Outcome<()> {
    lab.client.user_add(WIDE, Some(PASSWORD)).await?;
    let add_role = async |number| {
        lab.client.role_add(&key_bytes(number)).await?;
        allow(lab, &key_bytes(number), key_bytes(number)).await
    };
    concurrently(lab.size, add_role).await?;
    lab.begin().await?;

    for role in names(lab) {
        lab.client.user_grant_role(WIDE, &role).await?;
    }
    Ok(())
}

/// Enables access control, so no row can follow this one.
async fn get_as_user(lab: &mut Lab) -> Outcome<()> {
    lab.client.user_add("root", Some(PASSWORD)).await?;
    lab.client.user_grant_role("root", "root").await?;
    lab.client.auth_enable().await?;

    // The first request logs in, and merges the user's permissions.
    let options = Options::new().request_timeout(STEP_TIME_MAX).user(WIDE, PASSWORD);
    let client = Client::connect([lab.member().client_url()], options)?;
    client.get(key_bytes(0), RangeOptions::new()).await?;
    lab.begin().await?;

    lab.repeat(async |lab| {
        client.get(key_bytes(below(lab.size.try_into()?) as u64), RangeOptions::new()).await?;
        Ok(())
    })
    .await
}
