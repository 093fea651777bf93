package load

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Values are slices of this many random bytes, so that no compression helps.
	poolBytes = 1 << 20
	// This odd number spreads consecutive numbers over all 64 bits.
	spread = 0x9e3779b97f4a7c15
)

type work struct {
	verb string
	// The callers that each wait for their reply, or for "pace" the calls per second.
	count            uint64
	keys, bytes      uint64
	warmUp, duration time.Duration
}

// fill writes each key once, and returns their number.
func fill(member Member, keys, bytes uint64) uint64 {
	callers := min(keys, 1024)
	if bytes > 10_000 {
		callers = min(keys, 64)
	}

	value := make([]byte, bytes)
	var group sync.WaitGroup
	for first := range callers {
		group.Go(func() {
			for number := first; number < keys; number += callers {
				Check(member.Write(command(key(number), value)))
			}
		})
	}
	group.Wait()
	return keys
}

// run is the state that the callers of one measurement share.
type run struct {
	work
	member              Member
	pool                []byte
	histogram           histogram
	isMeasuring, isOver atomic.Bool
	answered            atomic.Uint64
	group               sync.WaitGroup
}

// measure runs the callers, prints "begin" and "end" around the measurement, and returns the figures.
func measure(member Member, work work) string {
	r := &run{work: work, member: member, pool: make([]byte, poolBytes+work.bytes)}
	rand.Read(r.pool)

	if work.verb == "pace" {
		r.group.Go(r.pace)
	} else {
		for caller := range work.count {
			r.group.Go(func() { r.keepCalling(caller) })
		}
	}
	elapsed := r.keepTime()
	r.group.Wait()

	h := &r.histogram
	rate := float64(h.count()) / elapsed.Seconds()
	return fmt.Sprint(r.answered.Load(), rate, h.quantile(500), h.quantile(990), h.quantile(999))
}

// keepTime begins and ends the measurement, and returns its length.
func (r *run) keepTime() time.Duration {
	time.Sleep(r.warmUp)
	start := time.Now()
	r.isMeasuring.Store(true)
	fmt.Println("begin")

	time.Sleep(r.duration)
	r.isMeasuring.Store(false)
	r.isOver.Store(true)
	elapsed := time.Since(start)
	fmt.Println("end")
	return elapsed
}

func (r *run) keepCalling(caller uint64) {
	seed := (caller + 1) * spread
	var answered uint64

	for ; !r.isOver.Load(); answered++ {
		start := time.Now()
		r.call(&seed)
		if r.isMeasuring.Load() {
			r.histogram.record(caller, time.Since(start))
		}
	}
	r.answered.Add(answered)
}

func (r *run) pace() {
	start := time.Now()
	for call := uint64(0); !r.isOver.Load(); call++ {
		planned := start.Add(time.Duration(call*1000/r.count) * time.Millisecond)
		time.Sleep(time.Until(planned))

		// Select calls by their start. Otherwise a stall at the end would hide its own calls.
		isMeasured := r.isMeasuring.Load()
		r.group.Go(func() {
			r.call(new((call + 1) * spread))
			r.answered.Add(1)
			if isMeasured {
				r.histogram.record(call, time.Since(planned))
			}
		})
	}
}

func (r *run) call(seed *uint64) {
	key := key(random(seed) % r.keys)
	if r.verb != "read" {
		Check(r.member.Write(command(key, r.pool[random(seed)%poolBytes:][:r.bytes])))
	} else if length := Must(r.member.Read(key)); length != int(r.bytes) {
		log.Fatal("a read returned ", length, " bytes")
	}
}

func key(number uint64) (key Key) {
	binary.BigEndian.PutUint64(key[:8], number*spread)
	binary.BigEndian.PutUint64(key[8:], number)
	return key
}

func command(key Key, value []byte) []byte {
	return append(append(make([]byte, 0, len(key)+len(value)), key[:]...), value...)
}

// random returns the next number of xorshift64.
func random(state *uint64) uint64 {
	*state ^= *state << 13
	*state ^= *state >> 7
	*state ^= *state << 17
	return *state
}
