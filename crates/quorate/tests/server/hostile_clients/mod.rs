//! Slow, silent and malformed clients end no call of another client, and make none wait.

mod anonymous;
mod frames;
mod probes;
mod slow;

/// A limit on file descriptors that leaves 40 connections for clients, and 16 for metrics.
const FEW_DESCRIPTORS: usize = 184;

/// More connections than [`FEW_DESCRIPTORS`] allows.
const CROWD: u32 = 50;
