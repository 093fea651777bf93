//! The time that a cluster needs to replace a killed leader.

use std::time::{Duration, Instant};

use super::{Cluster, Outcome, Server, print_line};

/// The pause between faults, in which the cluster becomes idle.
pub(crate) const SETTLE: Duration = Duration::from_millis(1500);

/// Kills the leader repeatedly. Returns the milliseconds from each kill until `recovered` returns.
/// That function receives the indexes of the surviving members.
pub(crate) async fn failover(
    server: &Server,
    cluster: &mut Cluster,
    kills: u64,
    recovered: impl AsyncFn(&Cluster, &[usize]) -> Outcome<()>,
) -> Outcome<Vec<f64>> {
    let mut took = Vec::new();
    for kill in 0..kills {
        tokio::time::sleep(SETTLE + Duration::from_millis(130) * (u32::try_from(kill)? % 8)).await;
        let leader = cluster.leader().await?;
        let others: Vec<_> = (0..3).filter(|member| *member != leader).collect();
        // Make sure that the followers are connected before the leader is killed.
        for other in &others {
            cluster.wait_for_put(&[*other]).await?;
        }
        let died = Instant::now();
        cluster.kill(leader);
        recovered(cluster, &others).await?;
        took.push(died.elapsed().as_secs_f64() * 1e3);
        print_line(&format!("{}: kill {kill}: {:.1} ms", server.name(), took[took.len() - 1]))?;
        cluster.start_again(leader)?;
        cluster.wait_for_put(&[leader]).await?;
    }
    Ok(took)
}
