//! A program names the types that the client takes from other crates, without depending on those.

use quorate_client::message::{
    AlarmMember, AlarmType, CounterBounds, DowngradeInfo, KeyValue, StatusResponse,
};
use quorate_client::{Bytes, Operand, Tls, TlsConfig, TlsError, TlsVersion};

#[test]
fn the_types_within_exported_types_are_exported() {
    let _named: fn(KeyValue) -> Bytes = |pair| pair.value;
    let _named: fn(&AlarmMember) -> AlarmType = AlarmMember::alarm;
    let _named: fn(StatusResponse) -> Option<DowngradeInfo> = |status| status.downgrade_info;
    let _named: fn(CounterBounds) -> Operand = Operand::Counter;
    let _named: fn(TlsConfig) -> Result<Tls, TlsError> = Tls::load;
    let _named: fn(TlsConfig) -> Option<TlsVersion> = |config| config.min_version;
}
