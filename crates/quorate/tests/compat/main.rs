//! Compatibility tests against external programs: etcd, etcdctl and the Kubernetes tools.

#![cfg(test)]

mod deployments;
mod differential;
mod etcdctl;
mod gateway;
mod kubernetes;
mod migration;
mod monitoring;
mod servers;
