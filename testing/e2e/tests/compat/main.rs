//! Compatibility tests against external programs: etcd, etcdctl and helm.

#![cfg(test)]

mod chart;
mod deployments;
mod differential;
mod etcdctl;
mod gateway;
mod migration;
mod monitoring;
mod servers;
