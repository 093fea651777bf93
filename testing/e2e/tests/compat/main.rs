//! Compatibility tests against external programs: etcd, etcdctl, helm, Python and containers.

#![cfg(test)]

mod chart;
mod containers;
mod deployments;
mod differential;
mod etcdctl;
mod gateway;
mod message_bytes;
mod migration;
mod monitoring;
mod servers;
