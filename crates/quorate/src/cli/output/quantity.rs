//! Numbers with their units.

/// Returns a number of messages in words, such as `1 message`.
pub(in crate::cli) fn messages(count: u64) -> String {
    if count == 1 { "1 message".to_owned() } else { format!("{count} messages") }
}

/// Formats a size in powers of 1000, as etcdctl does: `25 kB`, `2.1 MB`.
pub(in crate::cli) fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

    if bytes < 1000 {
        return format!("{bytes} B");
    }

    let power = bytes.ilog(1000);
    let scale = 1000_u64.pow(power);
    let unit = UNITS[power as usize];

    // Only a value below ten has a decimal digit.
    let tenths = divide_rounded(bytes, scale / 10);
    if tenths < 100 {
        format!("{}.{} {unit}", tenths / 10, tenths % 10)
    } else {
        format!("{} {unit}", divide_rounded(bytes, scale))
    }
}

/// Divides, and rounds to the nearest integer.
fn divide_rounded(dividend: u64, divisor: u64) -> u64 {
    dividend.saturating_add(divisor / 2) / divisor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_short() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(999), "999 B");
        assert_eq!(size(1000), "1.0 kB");
        assert_eq!(size(20_480), "20 kB");
        assert_eq!(size(45_056), "45 kB");
        assert_eq!(size(2_097_152), "2.1 MB");
        assert_eq!(size(9_960_000), "10 MB");
        assert_eq!(size(1 << 63), "9.2 EB");
    }
}
