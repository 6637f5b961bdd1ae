// Package portable exports a journal to a file and imports it again, for backups and for migration between stores.
// A truncated or modified file is rejected.
//
// The file is a header line followed by frames. Each frame has a kind (S snapshot, R record, E end), a sequence
// number (8 bytes), a length (4), the payload, and a CRC-32C of all these (4). Numbers are big-endian. The payload
// of the end frame is the SHA-256 of everything before it.
package portable

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"math"
	"os"
	"strings"

	"github.com/gpupool/gpupool/internal/journal"
)

// header is the first line of the file. Its version changes when older releases could no longer read the file.
const (
	headerPrefix = "gpupool-journal "
	header       = headerPrefix + "1\n"
)

func frameChecksum(head, body []byte) uint32 {
	table := crc32.MakeTable(crc32.Castagnoli) // MakeTable caches the table on first use.
	return crc32.Update(crc32.Checksum(head, table), table, body)
}

const (
	kindSnapshot = 'S'
	kindRecord   = 'R'
	kindEnd      = 'E'
)

// Export writes the journal to w and returns its last sequence number. If progress is not nil, it is called for
// the snapshot and for each record.
func Export(ctx context.Context, from journal.Journal, w io.Writer, progress func(seq uint64)) (last uint64, err error) {
	buffered, sum := bufio.NewWriterSize(w, 1<<20), sha256.New()
	out := io.MultiWriter(buffered, sum)
	fmt.Fprint(out, header) // A bufio.Writer returns a failure again from each later call.
	frame := func(kind byte) func(uint64, []byte) error {
		return func(seq uint64, b []byte) error {
			last = seq
			if progress != nil {
				progress(seq)
			}
			return writeFrame(out, kind, seq, b)
		}
	}
	if err := from.Load(ctx, frame(kindSnapshot), frame(kindRecord)); err != nil {
		return 0, err
	}
	if err := writeFrame(out, kindEnd, last, sum.Sum(nil)); err != nil {
		return 0, err
	}
	return last, buffered.Flush()
}

func writeFrame(w io.Writer, kind byte, seq uint64, b []byte) error {
	if uint64(len(b)) > math.MaxUint32 {
		return fmt.Errorf("record %d has %d bytes, and a frame holds at most %d", seq, len(b), uint32(math.MaxUint32))
	}
	h := binary.BigEndian.AppendUint64([]byte{kind}, seq)
	h = binary.BigEndian.AppendUint32(h, uint32(len(b)))
	for _, part := range [][]byte{h, b, binary.BigEndian.AppendUint32(nil, frameChecksum(h, b))} {
		if _, err := w.Write(part); err != nil {
			return err
		}
	}
	return nil
}

const frameHeaderSize = 13

// File is an export, opened as a read-only journal.
type File struct {
	path string
	f    *os.File
}

// IsExport reports whether the file at path starts with an export's header.
func IsExport(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	b := make([]byte, len(headerPrefix))
	_, err = io.ReadFull(f, b)
	return err == nil && string(b) == headerPrefix
}

// Open opens an export for reading.
func Open(path string) (*File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, journal.Wrapf(err, journal.ErrFailed, "cannot read the journal export: %s", err)
	}
	return &File{path: path, f: f}, nil
}

// Append implements journal.Journal. It always returns ErrReadOnly.
func (f *File) Append(context.Context, [][]byte) (uint64, error) { return 0, f.readOnly() }

// Snapshot implements journal.Journal. It always returns ErrReadOnly.
func (f *File) Snapshot(context.Context, uint64, []byte) error { return f.readOnly() }

func (f *File) readOnly() error {
	return journal.ErrReadOnly.Errorf("%s is a read-only journal export: import it", f.path)
}

// Close implements journal.Journal.
func (f *File) Close() error { return f.f.Close() }

// Load implements journal.Journal. The file's checksum is at its end, so the data passed to the callbacks is
// verified only once Load returns nil.
func (f *File) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	if _, err := f.f.Seek(0, io.SeekStart); err != nil {
		return journal.Wrapf(err, journal.ErrFailed, "%s cannot be read from its beginning: %s", f.path, err)
	}
	return Read(ctx, f.path, f.f, snapshot, record)
}

// Read parses an export and passes its content to the callbacks. name appears in errors.
func Read(ctx context.Context, name string, from io.Reader, snapshot, record func(uint64, []byte) error) error {
	r := &reader{name: name, r: bufio.NewReaderSize(from, 1<<20), sum: sha256.New()}
	line, err := r.r.ReadString('\n')
	switch {
	case err != nil || !strings.HasPrefix(line, headerPrefix):
		return r.damaged("it is not a journal export")
	case line != header:
		return journal.ErrVersion.Errorf(
			"%s has format %q and this gpupool reads %q: use the version that wrote it, or a newer one", name, line, header)
	}
	r.sum.Write([]byte(line))
	for first := true; ; first = false {
		if err := ctx.Err(); err != nil {
			return err
		}
		digest := r.sum.Sum(nil)
		kind, seq, b, err := r.readFrame()
		if err != nil {
			return err
		}
		switch {
		case kind == kindSnapshot && first:
			r.last = seq
			err = snapshot(seq, b)
		case kind == kindRecord && seq == r.last+1:
			r.last = seq
			err = record(seq, b)
		case kind == kindRecord:
			err = r.damaged("record %d follows record %d", seq, r.last)
		case kind == kindEnd && seq == r.last && bytes.Equal(b, digest):
			if _, err := r.r.ReadByte(); !errors.Is(err, io.EOF) {
				return r.damaged("there is data after the end frame")
			}
			return nil
		case kind == kindEnd:
			err = r.damaged("the end frame does not match the content")
		default:
			err = r.damaged("unexpected frame of kind %q after record %d", kind, r.last)
		}
		if err != nil {
			return err
		}
	}
}

type reader struct {
	name string
	r    *bufio.Reader
	sum  hash.Hash
	last uint64
}

func (r *reader) damaged(format string, args ...any) error {
	return journal.ErrCorrupt.Errorf("%s is damaged: %s. Use another copy", r.name, fmt.Sprintf(format, args...))
}

func (r *reader) readFrame() (kind byte, seq uint64, b []byte, err error) {
	in := io.TeeReader(r.r, r.sum)
	h := make([]byte, frameHeaderSize)
	// The buffer grows as data arrives, so that a corrupt length cannot cause a huge allocation.
	var body bytes.Buffer
	var check uint32
	if _, err = io.ReadFull(in, h); err == nil {
		_, err = io.CopyN(&body, in, int64(binary.BigEndian.Uint32(h[9:])))
	}
	if err != nil || binary.Read(in, binary.BigEndian, &check) != nil {
		return 0, 0, nil, r.damaged("it is truncated after record %d", r.last)
	}
	if check != frameChecksum(h, body.Bytes()) {
		return 0, 0, nil, r.damaged("the frame after record %d does not match its checksum", r.last)
	}
	return h[0], binary.BigEndian.Uint64(h[1:]), body.Bytes(), nil
}

// importBatchSize is the number of records in each Append.
const importBatchSize = 500

// Import verifies an export, copies it into an empty journal, and returns its last sequence number. If progress is
// not nil, it is called for each record.
func Import(ctx context.Context, from *File, to journal.Journal, progress func(seq uint64)) (last uint64, err error) {
	// Read the whole export once to verify its checksums before anything is written.
	discard := func(uint64, []byte) error { return nil }
	if err := from.Load(ctx, discard, discard); err != nil {
		return 0, err
	}

	notEmpty := func(seq uint64, _ []byte) error {
		return journal.ErrSequence.Errorf("the destination journal is not empty (record %d): import only into an empty one", seq)
	}
	if err := to.Load(ctx, notEmpty, notEmpty); err != nil {
		return 0, err
	}

	// Mark a shared journal as incomplete, so that no server becomes its leader if the import is interrupted.
	marker, shared := to.(journal.ImportMarker)
	if shared {
		if err := marker.SetImportComplete(ctx, false); err != nil {
			return 0, err
		}
	}

	var batch [][]byte
	flush := func() error {
		if len(batch) == 0 {
			return nil
		}
		got, err := to.Append(ctx, batch)
		if err == nil && got != last {
			err = journal.ErrSequence.Errorf("the destination journal gave record %d the number %d", last, got)
		}
		batch = batch[:0]
		return err
	}

	err = from.Load(ctx, func(seq uint64, state []byte) error {
		last = seq
		r, ok := to.(journal.Restorer)
		if !ok {
			return fmt.Errorf("the destination journal cannot restore a snapshot")
		}
		return r.Restore(ctx, seq, state)
	}, func(seq uint64, rec []byte) error {
		last = seq
		batch = append(batch, rec)
		if progress != nil {
			progress(seq)
		}
		if len(batch) >= importBatchSize {
			return flush()
		}
		return nil
	})

	if err == nil {
		err = flush()
	}
	if err == nil && shared {
		err = marker.SetImportComplete(ctx, true)
	}
	return last, err
}
