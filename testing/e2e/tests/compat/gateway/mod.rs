//! The JSON gateway beside that of etcd, and over WebSocket.

mod comparison;
mod websocket;
