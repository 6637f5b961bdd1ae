// Package journaltest is the conformance suite for implementations of journal.Journal. It combines fixed cases
// with a property-based test.
package journaltest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/gpupool/gpupool/internal/journal"
)

// Run tests a journal. newStore creates an empty store, and returns a function that opens it any number of times.
func Run(t *testing.T, newStore func(t *testing.T) (open func() journal.Journal)) {
	for _, x := range []struct {
		name string
		test func(t *testing.T, open func() journal.Journal)
	}{
		{"numbers records from 1", testNumbering},
		{"keeps batches in order", testOrder},
		{"an empty batch stores nothing", testEmptyBatch},
		{"a snapshot compacts its records", testSnapshot},
		{"refuses a snapshot that does not fit", testSnapshotOutOfRange},
		{"a callback's error stops Load", testCallbackError},
		{"refuses use after close", testUseAfterClose},
		{"a cancelled call stores nothing", testCancelled},
		{"copies its input", testCopiesInput},
		{"holds large records", testLargeRecords},
		{"holds an empty state", testEmptySnapshot},
		{"drops many records at once", testLargeCompaction},
	} {
		t.Run(x.name, func(t *testing.T) { x.test(t, newStore(t)) })
	}
	t.Run("random operations", func(t *testing.T) { testRandomOperations(t, newStore) })
}

// RunRestore is like Run, for the contract of journal.Restorer.
func RunRestore(t *testing.T, newStore func(t *testing.T) (open func() journal.Journal)) {
	restore := func(j journal.Journal, seq uint64, state string) error {
		return j.(journal.Restorer).Restore(ctx, seq, []byte(state))
	}
	t.Run("appends after the restored snapshot", func(t *testing.T) {
		open := newStore(t)
		j := open()
		must(t, restore(j, 41, "state"))
		want := Content{HasSnapshot: true, SnapSeq: 41, Snapshot: "state"}
		Expect(t, j, want)
		if got := AppendAll(t, j, "next"); got != 42 {
			t.Fatalf("the next record is number %d, want 42", got)
		}
		must(t, j.Close())
		j = open()
		want.Seqs = []uint64{42}
		want.Records = []string{"next"}
		Expect(t, j, want)
		must(t, j.Snapshot(ctx, 42, []byte("later")))
		Expect(t, j, Content{HasSnapshot: true, SnapSeq: 42, Snapshot: "later"})
		must(t, j.Close())
	})
	t.Run("rejects a non-empty journal", func(t *testing.T) {
		open := newStore(t)
		j := open()
		AppendAll(t, j, "a")
		if err := restore(j, 9, "state"); journal.CodeOf(err) != journal.ErrSequence {
			t.Fatalf("got %v, want %s", err, journal.ErrSequence)
		}
		Expect(t, j, Content{Seqs: []uint64{1}, Records: []string{"a"}})
		must(t, j.Close())
		open = newStore(t)
		j = open()
		must(t, j.Snapshot(ctx, 0, []byte("of nothing")))
		if err := restore(j, 9, "state"); journal.CodeOf(err) != journal.ErrSequence {
			t.Fatalf("got %v, want %s", err, journal.ErrSequence)
		}
		must(t, j.Close())
	})
}

var ctx = context.Background()

func must(t rapid.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// AppendAll appends records as one batch, and returns the last sequence number.
func AppendAll(t rapid.TB, j journal.Journal, records ...string) uint64 {
	t.Helper()
	var batch [][]byte
	for _, r := range records {
		batch = append(batch, []byte(r))
	}
	last, err := j.Append(ctx, batch)
	must(t, err)
	return last
}

// Content is the result of loading a journal.
type Content struct {
	HasSnapshot bool
	SnapSeq     uint64
	Snapshot    string
	Seqs        []uint64
	Records     []string
}

func load(j journal.Journal) (c Content, err error) {
	err = j.Load(ctx, func(seq uint64, b []byte) error {
		c.HasSnapshot = true
		c.SnapSeq = seq
		c.Snapshot = string(b)
		return nil
	}, func(seq uint64, b []byte) error {
		c.Seqs = append(c.Seqs, seq)
		c.Records = append(c.Records, string(b))
		return nil
	})
	return c, err
}

// Expect fails the test unless the journal's content equals want.
func Expect(t rapid.TB, j journal.Journal, want Content) {
	t.Helper()
	got, err := load(j)
	must(t, err)
	if got.HasSnapshot != want.HasSnapshot || got.SnapSeq != want.SnapSeq || got.Snapshot != want.Snapshot ||
		!slices.Equal(got.Seqs, want.Seqs) || !slices.Equal(got.Records, want.Records) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func testNumbering(t *testing.T, open func() journal.Journal) {
	j := open()
	if got := AppendAll(t, j, "a"); got != 1 {
		t.Fatalf("the first record is number %d, want 1", got)
	}
	if got := AppendAll(t, j, "b", "c"); got != 3 {
		t.Fatalf("the third record is number %d, want 3", got)
	}
	must(t, j.Close())
}

func testOrder(t *testing.T, open func() journal.Journal) {
	j := open()
	Expect(t, j, Content{})
	AppendAll(t, j, "a", "b")
	AppendAll(t, j, "c")
	want := Content{Seqs: []uint64{1, 2, 3}, Records: []string{"a", "b", "c"}}
	Expect(t, j, want)
	must(t, j.Close())
	j = open()
	Expect(t, j, want)
	if got := AppendAll(t, j, "d"); got != 4 {
		t.Fatalf("after opening again the next record is number %d, want 4", got)
	}
	must(t, j.Close())
}

func testEmptyBatch(t *testing.T, open func() journal.Journal) {
	j := open()
	AppendAll(t, j, "a")
	if got := AppendAll(t, j); got != 1 {
		t.Fatalf("an empty batch returned %d, want 1", got)
	}
	AppendAll(t, j, "")
	Expect(t, j, Content{Seqs: []uint64{1, 2}, Records: []string{"a", ""}})
	must(t, j.Close())
}

func testSnapshot(t *testing.T, open func() journal.Journal) {
	j := open()
	AppendAll(t, j, "a", "b", "c")
	must(t, j.Snapshot(ctx, 2, []byte("ab")))
	want := Content{HasSnapshot: true, SnapSeq: 2, Snapshot: "ab", Seqs: []uint64{3}, Records: []string{"c"}}
	Expect(t, j, want)
	must(t, j.Close())
	j = open()
	Expect(t, j, want)
	must(t, j.Snapshot(ctx, 3, []byte("abc")))
	Expect(t, j, Content{HasSnapshot: true, SnapSeq: 3, Snapshot: "abc"})
	must(t, j.Snapshot(ctx, 3, []byte("again")))
	if got := AppendAll(t, j, "d"); got != 4 {
		t.Fatalf("after a snapshot of everything the next record is number %d, want 4", got)
	}
	Expect(t, j, Content{HasSnapshot: true, SnapSeq: 3, Snapshot: "again", Seqs: []uint64{4}, Records: []string{"d"}})
	must(t, j.Close())
}

func testSnapshotOutOfRange(t *testing.T, open func() journal.Journal) {
	j := open()
	AppendAll(t, j, "a", "b")
	must(t, j.Snapshot(ctx, 2, []byte("ab")))
	for _, seq := range []uint64{1, 3} {
		if err := j.Snapshot(ctx, seq, []byte("x")); journal.CodeOf(err) != journal.ErrSequence {
			t.Fatalf("a snapshot at %d: got %v, want %s", seq, err, journal.ErrSequence)
		}
	}
	Expect(t, j, Content{HasSnapshot: true, SnapSeq: 2, Snapshot: "ab"})
	must(t, j.Close())
}

func testCallbackError(t *testing.T, open func() journal.Journal) {
	j := open()
	AppendAll(t, j, "a", "b", "c")
	stop := errors.New("stop")
	seen := 0
	err := j.Load(ctx, nil, func(seq uint64, _ []byte) error {
		seen++
		if seq == 2 {
			return stop
		}
		return nil
	})
	if !errors.Is(err, stop) || seen != 2 {
		t.Fatalf("got %v after %d records, want the callback's error after 2", err, seen)
	}
	must(t, j.Snapshot(ctx, 3, []byte("abc")))
	err = j.Load(ctx, func(uint64, []byte) error { return stop }, nil)
	if !errors.Is(err, stop) {
		t.Fatalf("got %v, want the snapshot callback's error", err)
	}
	must(t, j.Close())
}

func testUseAfterClose(t *testing.T, open func() journal.Journal) {
	j := open()
	must(t, j.Close())
	_, err := j.Append(ctx, [][]byte{[]byte("a")})
	_, errLoad := load(j)
	must(t, j.Close()) // Close is idempotent.
	for _, err := range []error{err, j.Snapshot(ctx, 0, nil), errLoad} {
		if journal.CodeOf(err) != journal.ErrClosed {
			t.Fatalf("got %v, want %s", err, journal.ErrClosed)
		}
	}
}

func testCancelled(t *testing.T, open func() journal.Journal) {
	j := open()
	AppendAll(t, j, "a")
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	_, err := j.Append(cancelled, [][]byte{[]byte("b")})
	failIfCalled := func(uint64, []byte) error { return errors.New("a cancelled load invoked a callback") }
	for _, err := range []error{err, j.Snapshot(cancelled, 1, []byte("a")), j.Load(cancelled, failIfCalled, failIfCalled)} {
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v, want it cancelled", err)
		}
	}
	want := Content{Seqs: []uint64{1}, Records: []string{"a"}}
	Expect(t, j, want)
	must(t, j.Close())
	j = open()
	Expect(t, j, want)
	must(t, j.Close())
}

func testCopiesInput(t *testing.T, open func() journal.Journal) {
	j := open()
	rec, state := []byte("a"), []byte("s")
	_, err := j.Append(ctx, [][]byte{rec})
	must(t, err)
	rec[0] = 'x'
	Expect(t, j, Content{Seqs: []uint64{1}, Records: []string{"a"}})
	must(t, j.Snapshot(ctx, 1, state))
	state[0] = 'x'
	Expect(t, j, Content{HasSnapshot: true, SnapSeq: 1, Snapshot: "s"})
	must(t, j.Close())
}

func testLargeRecords(t *testing.T, open func() journal.Journal) {
	j := open()
	big := bytes.Repeat([]byte("0123456789abcdef"), 1<<16) // 1 MiB
	_, err := j.Append(ctx, [][]byte{big, []byte("small"), big})
	must(t, err)
	must(t, j.Close())
	j = open()
	got, err := load(j)
	must(t, err)
	if len(got.Records) != 3 || got.Records[0] != string(big) || got.Records[1] != "small" || got.Records[2] != string(big) {
		t.Fatal("large records came back changed")
	}
	must(t, j.Snapshot(ctx, 2, big))
	got, err = load(j)
	must(t, err)
	if got.Snapshot != string(big) || len(got.Records) != 1 || got.Records[0] != string(big) {
		t.Fatal("a large state came back changed")
	}
	must(t, j.Close())
}

// A snapshot may be empty, and may precede the first record.
func testEmptySnapshot(t *testing.T, open func() journal.Journal) {
	j := open()
	must(t, j.Snapshot(ctx, 0, nil))
	Expect(t, j, Content{HasSnapshot: true})
	AppendAll(t, j, "a")
	must(t, j.Close())
	j = open()
	Expect(t, j, Content{HasSnapshot: true, Seqs: []uint64{1}, Records: []string{"a"}})
	must(t, j.Snapshot(ctx, 1, nil))
	Expect(t, j, Content{HasSnapshot: true, SnapSeq: 1})
	must(t, j.Close())
}

func testLargeCompaction(t *testing.T, open func() journal.Journal) {
	j := open()
	var batch []string
	for i := range 5000 {
		batch = append(batch, fmt.Sprintf("record %080d", i+1))
	}
	AppendAll(t, j, batch...)
	must(t, j.Snapshot(ctx, 4998, []byte("s")))
	want := Content{HasSnapshot: true, SnapSeq: 4998, Snapshot: "s", Seqs: []uint64{4999, 5000}, Records: batch[4998:]}
	Expect(t, j, want)
	must(t, j.Close())
	j = open()
	Expect(t, j, want)
	must(t, j.Close())
}

// testRandomOperations compares random sequences of operations, including reopening, with an in-memory model.
func testRandomOperations(t *testing.T, newStore func(t *testing.T) func() journal.Journal) {
	rapid.Check(t, func(r *rapid.T) {
		open := newStore(t)
		j := open()
		defer func() { must(r, j.Close()) }()
		var want Content
		last := uint64(0)
		reopen := func(r *rapid.T) {
			must(r, j.Close())
			j = open()
		}
		verify := func(r *rapid.T) { Expect(r, j, want) }
		r.Repeat(map[string]func(*rapid.T){
			"append": func(r *rapid.T) {
				batch := rapid.SliceOfN(rapid.StringN(0, 40, 300), 0, 12).Draw(r, "group")
				for _, rec := range batch {
					last++
					want.Seqs = append(want.Seqs, last)
					want.Records = append(want.Records, rec)
				}
				if got := AppendAll(r, j, batch...); got != last {
					r.Fatalf("last record %d, want %d", got, last)
				}
			},
			"snapshot": func(r *rapid.T) {
				seq := rapid.Uint64Range(want.SnapSeq, last).Draw(r, "seq")
				state := rapid.StringN(0, 40, 300).Draw(r, "state")
				must(r, j.Snapshot(ctx, seq, []byte(state)))
				drop := int(seq - want.SnapSeq)
				want.SnapSeq = seq
				want.Snapshot = state
				want.HasSnapshot = true
				want.Seqs = want.Seqs[drop:]
				want.Records = want.Records[drop:]
			},
			"refused": func(r *rapid.T) {
				seq := last + rapid.Uint64Range(1, 3).Draw(r, "beyond")
				if want.SnapSeq > 0 && rapid.Bool().Draw(r, "before") {
					seq = want.SnapSeq - 1
				}
				if err := j.Snapshot(ctx, seq, nil); journal.CodeOf(err) != journal.ErrSequence {
					r.Fatalf("a snapshot at %d of %d to %d: got %v, want %s", seq, want.SnapSeq, last, err, journal.ErrSequence)
				}
			},
			"reopen": reopen,
			"load":   verify,
		})
		verify(r)
		reopen(r)
		verify(r)
	})
}
