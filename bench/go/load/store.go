package load

import (
	"bufio"
	"encoding/binary"
	"hash/crc32"
	"io"
	"maps"
	"sync"
	"sync/atomic"
)

// State is the state machine of both contestants.
type State struct {
	Values   map[Key][]byte
	Commands uint64
}

// Put keeps the command's bytes without a copy.
func (s *State) Put(command []byte) uint64 {
	s.Values[Key(command)] = command[len(Key{}):]
	s.Commands++
	return s.Commands
}

// Store is a State with a lock. Hold it around Put.
type Store struct {
	sync.RWMutex
	State
	snapshots atomic.Uint64
}

func NewStore() *Store { return &Store{State: State{Values: map[Key][]byte{}}} }

func (s *Store) Get(key Key) []byte {
	s.RLock()
	defer s.RUnlock()
	return s.Values[key]
}

// Applied returns the number of commands that this member has applied.
func (s *Store) Applied() uint64 {
	s.RLock()
	defer s.RUnlock()
	return s.Commands
}

// Digest returns a hash of the map, whatever the order of its entries.
func (s *Store) Digest() (sum uint64) {
	s.RLock()
	defer s.RUnlock()
	for key, value := range s.Values {
		sum += uint64(crc32.Update(crc32.ChecksumIEEE(key[:]), crc32.IEEETable, value))
	}
	return sum
}

// Snapshots returns the number of snapshots that this process has written.
func (s *Store) Snapshots() uint64 { return s.snapshots.Load() }

func (s *Store) Clone() *State {
	s.RLock()
	defer s.RUnlock()
	return &State{maps.Clone(s.Values), s.Commands}
}

// Save writes the two counts of a clone, and then each key with the length and the bytes of its value.
func (s *Store) Save(clone *State, to io.Writer) error {
	defer s.snapshots.Add(1)

	// After an error, the buffer ignores all writes, and Flush returns that error.
	out := bufio.NewWriterSize(to, 1<<20)
	head := binary.AppendUvarint(nil, clone.Commands)
	out.Write(binary.AppendUvarint(head, uint64(len(clone.Values))))
	for key, value := range clone.Values {
		out.Write(binary.AppendUvarint(append(out.AvailableBuffer(), key[:]...), uint64(len(value))))
		out.Write(value)
	}
	return out.Flush()
}

// Load replaces the state with the output of Save.
func (s *Store) Load(from io.Reader) error {
	in := bufio.NewReaderSize(from, 1<<20)
	state := State{Values: map[Key][]byte{}, Commands: Must(binary.ReadUvarint(in))}

	for range Must(binary.ReadUvarint(in)) {
		var key Key
		Must(io.ReadFull(in, key[:]))
		value := make([]byte, Must(binary.ReadUvarint(in)))
		Must(io.ReadFull(in, value))
		state.Values[key] = value
	}

	s.Lock()
	defer s.Unlock()
	s.State = state
	return nil
}
