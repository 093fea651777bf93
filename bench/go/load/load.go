// Package load has the parts that the contestants in Go share: the callers, the state, and the
// protocol of cluster.py. The crate bench-load is the same in Rust.
package load

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

type Key = [16]byte

// Member is one member of a contestant's cluster. Its Store provides the last three methods.
type Member interface {
	// Write returns once the command, a key and then a value, is synced on a majority and applied here.
	Write(command []byte) error
	// Read reads a value linearizably, and returns its length.
	Read(key Key) (int, error)
	// Leader returns the id of the leader, or 0.
	Leader() uint64
	// TakeSnapshot begins a snapshot.
	TakeSnapshot() error

	Applied() uint64
	Digest() uint64
	Snapshots() uint64
}

// Arguments returns the command line.
func Arguments() (id uint64, directory string, snapshotCommands uint64, addresses []string) {
	if len(os.Args) < 5 {
		log.Fatal("usage: ID DIRECTORY SNAPSHOT_COMMANDS ADDRESS…")
	}
	return number(os.Args[1]), os.Args[2], number(os.Args[3]), os.Args[4:]
}

func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func Must[T any](value T, err error) T {
	Check(err)
	return value
}

func number(word string) uint64 { return Must(strconv.ParseUint(word, 10, 64)) }

// Serve answers the requests on the standard input, until it ends.
func Serve(member Member) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(answer(member, strings.Fields(lines.Text())))
	}
}

func answer(member Member, words []string) any {
	switch verb := words[0]; verb {
	case "leader":
		return member.Leader()
	case "applied":
		return member.Applied()
	case "digest":
		return member.Digest()
	case "snapshots":
		return member.Snapshots()
	case "snapshot":
		Check(member.TakeSnapshot())
		return 0
	case "fill":
		return fill(member, number(words[1]), number(words[2]))
	case "write", "read", "pace":
		return measure(member, work{
			verb:     verb,
			count:    number(words[1]),
			keys:     number(words[2]),
			bytes:    number(words[3]),
			warmUp:   time.Duration(number(words[4])) * time.Millisecond,
			duration: time.Duration(number(words[5])) * time.Millisecond,
		})
	default:
		panic("unknown request: " + verb)
	}
}
