package portable_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/bolt"
	"github.com/gpupool/gpupool/internal/journal/journaltest"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/journal/portable"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
)

var ctx = context.Background()

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fill appends records, and optionally takes a snapshot halfway.
func fill(t testing.TB, j journal.Journal, records int, snapshot bool) {
	t.Helper()
	for n := range records {
		_, err := j.Append(ctx, [][]byte{bytes.Repeat(fmt.Appendf(nil, "record %d ", n), n%70)})
		must(t, err)
		if snapshot && n == records/2 {
			must(t, j.Snapshot(ctx, uint64(n), bytes.Repeat([]byte("state"), 300_000)))
		}
	}
}

func export(t testing.TB, j journal.Journal) (path string, b []byte) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "copy")
	f, err := os.Create(path)
	must(t, err)
	_, err = portable.Export(ctx, j, f, nil)
	must(t, errors.Join(err, f.Close()))
	b, err = os.ReadFile(path)
	must(t, err)
	return path, b
}

func importFrom(t testing.TB, path string, to journal.Journal) error {
	t.Helper()
	f, err := portable.Open(path)
	must(t, err)
	defer f.Close()
	_, err = portable.Import(ctx, f, to, nil)
	return err
}

// Migrating from bolt to Redis and back gives byte-identical exports.
func TestRoundTrip(t *testing.T) {
	s := redistest.Start(t)
	for _, x := range []struct {
		name     string
		records  int
		snapshot bool
	}{{"empty", 0, false}, {"records", 1234, false}, {"both", 1500, true}} {
		t.Run(x.name, func(t *testing.T) {
			first, err := bolt.Open(filepath.Join(t.TempDir(), "a.db"), bolt.Options{})
			must(t, err)
			defer first.Close()
			fill(t, first, x.records, x.snapshot)
			path, want := export(t, first)

			middle, err := redis.Open(ctx, redis.Options{URL: s.URL() + "?name=" + x.name})
			must(t, err)
			defer middle.Close()
			_, err = middle.Campaign(ctx, "http://here")
			must(t, err)
			must(t, importFrom(t, path, middle))
			path, got := export(t, middle)
			if !bytes.Equal(got, want) {
				t.Fatalf("through Redis the export differs: %d bytes, want %d", len(got), len(want))
			}
			if x.records > 0 {
				if err := importFrom(t, path, middle); journal.CodeOf(err) != journal.ErrSequence {
					t.Fatalf("import into a non-empty journal: got %v, want %s", err, journal.ErrSequence)
				}
			}

			last, err := bolt.Open(filepath.Join(t.TempDir(), "b.db"), bolt.Options{})
			must(t, err)
			defer last.Close()
			must(t, importFrom(t, path, last))
			if _, got := export(t, last); !bytes.Equal(got, want) {
				t.Fatal("back in bolt the export differs")
			}
			seq, err := last.Append(ctx, [][]byte{[]byte("next")})
			must(t, err)
			if seq != uint64(x.records+1) {
				t.Fatalf("the next record is number %d, want %d", seq, x.records+1)
			}
		})
	}
}

// Any changed byte or truncation is detected before anything is stored.
func TestDamage(t *testing.T) {
	j := memory.New()
	fill(t, j, 5, false)
	must(t, j.Snapshot(ctx, 2, []byte("state")))
	_, whole := export(t, j)
	path := filepath.Join(t.TempDir(), "damaged")
	try := func(what string, b []byte) {
		t.Helper()
		must(t, os.WriteFile(path, b, 0o600))
		to := memory.New()
		if c := journal.CodeOf(importFrom(t, path, to)); c != journal.ErrCorrupt && c != journal.ErrVersion {
			t.Fatalf("%s: got %q, want it refused", what, c)
		}
		if last, err := to.Append(ctx, nil); err != nil || last != 0 {
			t.Fatalf("%s: something was stored", what)
		}
	}
	for i := range whole {
		try(fmt.Sprintf("cut at %d", i), whole[:i])
		b := bytes.Clone(whole)
		b[i] ^= 0x20
		try(fmt.Sprintf("changed at %d", i), b)
	}
	try("more after the end", append(bytes.Clone(whole), 'x'))
	newer := strings.Replace(string(whole), "gpupool-journal 1", "gpupool-journal 2", 1)
	must(t, os.WriteFile(path, []byte(newer), 0o600))
	if err := importFrom(t, path, memory.New()); journal.CodeOf(err) != journal.ErrVersion {
		t.Fatalf("a newer file: got %v, want %s", err, journal.ErrVersion)
	}
}

func TestReadOnly(t *testing.T) {
	path, _ := export(t, memory.New())
	f, err := portable.Open(path)
	must(t, err)
	defer f.Close()
	_, err = f.Append(ctx, [][]byte{{1}})
	for _, err := range []error{err, f.Snapshot(ctx, 0, nil)} {
		if journal.CodeOf(err) != journal.ErrReadOnly {
			t.Fatalf("got %v, want %s", err, journal.ErrReadOnly)
		}
	}
	if !portable.IsExport(path) || portable.IsExport(path+".no") {
		t.Fatal("want only the export to be recognized")
	}
}

// FuzzRead checks that no input causes a panic.
func FuzzRead(f *testing.F) {
	j := memory.New()
	fill(f, j, 5, false)
	must(f, j.Snapshot(ctx, 2, []byte("state")))
	_, whole := export(f, j)
	f.Add(whole)
	f.Add([]byte("gpupool-journal 1\n"))
	nothing := func(uint64, []byte) error { return nil }
	f.Fuzz(func(_ *testing.T, b []byte) {
		_ = portable.Read(ctx, "fuzzed", bytes.NewReader(b), nothing, nothing)
	})
}

// importTarget records the calls that an import makes.
type importTarget struct {
	*memory.Journal
	calls []string
}

func (j *importTarget) SetImportComplete(_ context.Context, complete bool) error {
	j.calls = append(j.calls, fmt.Sprint("complete ", complete))
	return nil
}

func (j *importTarget) Append(ctx context.Context, records [][]byte) (uint64, error) {
	j.calls = append(j.calls, fmt.Sprint("append ", len(records)))
	return j.Journal.Append(ctx, records)
}

func TestImportIsMarkedAndBatched(t *testing.T) {
	from := memory.New()
	fill(t, from, 1000, false)
	path, _ := export(t, from)
	f, err := portable.Open(path)
	must(t, err)
	defer f.Close()

	var exported, imported uint64
	_, err = portable.Export(ctx, from, io.Discard, func(seq uint64) { exported = seq })
	must(t, err)
	to := &importTarget{Journal: memory.New()}
	_, err = portable.Import(ctx, f, to, func(seq uint64) { imported = seq })
	must(t, err)
	if want := []string{"complete false", "append 500", "append 500", "complete true"}; !slices.Equal(to.calls, want) {
		t.Errorf("got calls %q, want %q", to.calls, want)
	}
	if exported != 1000 || imported != 1000 {
		t.Errorf("progress ended at %d and %d, want 1000", exported, imported)
	}
}

func TestCorruptRecordIsNotDelivered(t *testing.T) {
	j := memory.New()
	journaltest.AppendAll(t, j, "payload")
	_, b := export(t, j)
	corrupt := bytes.NewReader(bytes.Replace(b, []byte("payload"), []byte("Payload"), 1))
	err := portable.Read(ctx, "export", corrupt, nil, func(uint64, []byte) error { return errors.New("delivered") })
	if journal.CodeOf(err) != journal.ErrCorrupt {
		t.Errorf("got %v, want %s", err, journal.ErrCorrupt)
	}
}
