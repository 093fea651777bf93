//! Compatibility tests against external programs: etcd, etcdctl and the Kubernetes tools.

#![cfg(test)]

mod differential;
mod etcdctl;
mod kubernetes;
mod servers;
