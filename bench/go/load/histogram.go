package load

import (
	"math/bits"
	"sync/atomic"
	"time"
)

const (
	buckets = 64 * 64
	// The callers share this many copies of the buckets, so that they rarely contend.
	copies = 16
)

// histogram counts latencies, with 64 buckets for each power of two.
type histogram [copies][buckets]atomic.Uint64

func (h *histogram) record(caller uint64, latency time.Duration) {
	nanoseconds := uint64(latency)
	shift := uint64(bits.Len64(nanoseconds|64) - 7)
	h[caller%copies][shift*64+nanoseconds>>shift].Add(1)
}

func (h *histogram) inBucket(bucket int) (count uint64) {
	for i := range copies {
		count += h[i][bucket].Load()
	}
	return count
}

func (h *histogram) count() (count uint64) {
	for bucket := range buckets {
		count += h.inBucket(bucket)
	}
	return count
}

// quantile returns the microseconds within which this many thousandths of the calls have ended.
func (h *histogram) quantile(thousandths uint64) float64 {
	needed := h.count() * thousandths
	var seen uint64

	for bucket := range buckets {
		seen += h.inBucket(bucket)
		if seen*1000 >= needed {
			shift := max(bucket/64, 1) - 1
			return float64((bucket-shift*64)<<shift) / 1000
		}
	}
	panic("the buckets hold every call")
}
