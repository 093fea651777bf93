//! Compatibility tests against external programs: etcd, etcdctl, helm and Python.

#![cfg(test)]

mod chart;
mod deployments;
mod differential;
mod etcdctl;
mod gateway;
mod message_bytes;
mod migration;
mod monitoring;
mod servers;
