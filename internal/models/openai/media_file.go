package openai

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
)

// inlinedMediaBytes is how much of a medium goes into the body itself. That is enough to tell its format, and for the
// estimate of a prompt's length. It is a multiple of three, so that the base64 of the rest can follow.
const inlinedMediaBytes = 3 * 1100

// mediaFile has the base64 of a request's fetched media, beyond their first bytes. A body is loaded whole to be parsed, so
// it has only references to this file, which are replaced on its way to the engine.
//
// A reference is the mark, an offset and a length. It consists of base64's characters, and no client knows the mark.
type mediaFile struct {
	*spoolFile
	mark string
}

const (
	referenceFormat = "%012d%012d"
	referenceDigits = 24
)

// storeMedia appends to the request's mediaFile, and returns a reference and the bytes that it has read. They count against
// the caller's limit on uploads in flight. After an error, nothing is stored.
func (x *exchange) storeMedia(body io.Reader) (reference string, n int64, err error) {
	if x.media == nil {
		spool, err := x.gateway.newSpoolFile()
		if err != nil {
			return "", 0, err
		}
		x.media = &mediaFile{spool, rand.Text()}
	}
	f, start := x.media, x.media.size
	counted := &countedWriter{admitted: x.admitted, to: f}
	out := bufio.NewWriterSize(counted, 64<<10)
	encoder := base64.NewEncoder(base64.StdEncoding, out)
	n, err = io.Copy(encoder, body)
	if err = cmp.Or(err, encoder.Close(), out.Flush()); err != nil {
		x.admitted.releaseBytes(counted.bytes, true /* onDisk */)
		f.size = start
		_, seekErr := f.file.Seek(start, io.SeekStart)
		return "", 0, cmp.Or(seekErr, f.file.Truncate(start), err)
	}
	return f.mark + fmt.Sprintf(referenceFormat, start, f.size-start), n, nil
}

// countedWriter counts what it writes as an upload in flight.
type countedWriter struct {
	admitted *admission
	to       io.Writer
	bytes    int
}

func (w *countedWriter) Write(p []byte) (int, error) {
	if err := w.admitted.reserveBytes(len(p), true /* onDisk */); err != nil {
		return 0, err
	}
	w.bytes += len(p)
	return w.to.Write(p)
}

// mediaReference says where a body refers to which range of its mediaFile.
type mediaReference struct{ at, offset, length int64 }

func (f *mediaFile) referenceLength() int { return len(f.mark) + referenceDigits }

// findReferences searches a body, since presets may have moved or removed some.
func (f *mediaFile) findReferences(body io.Reader) (found []mediaReference, _ error) {
	in, size := bufio.NewReaderSize(body, 32<<10), f.referenceLength()
	for at := int64(0); ; {
		window, err := in.Peek(in.Size())
		isLast := errors.Is(err, io.EOF)
		if err != nil && !isLast {
			return nil, err
		}
		passed := len(window) - size // What follows may begin a reference.
		if i := bytes.Index(window, []byte(f.mark)); i >= 0 && i <= passed {
			r := mediaReference{at: at + int64(i)}
			if _, err := fmt.Sscanf(string(window[i+len(f.mark):i+size]), referenceFormat, &r.offset, &r.length); err != nil {
				return nil, err
			}
			found, passed = append(found, r), i+size
		} else if isLast {
			return found, nil
		}
		_, _ = in.Discard(passed) // It is in the buffer.
		at += int64(passed)
	}
}

// withMedia returns a body with the media to which it refers.
func (x *exchange) withMedia(body payload) (payload, error) {
	f := x.media
	if f == nil {
		return body, nil
	}
	references, err := f.findReferences(body.open())
	if err != nil {
		return payload{}, x.uploadError(err)
	}
	size, skipped := body.size, int64(f.referenceLength())
	for _, r := range references {
		size += r.length - skipped
	}
	return payload{size: size, open: func() io.Reader {
		text, end := body.open(), int64(0)
		var parts []io.Reader
		for _, r := range references {
			parts = append(parts, io.LimitReader(text, r.at-end), skipper{text, skipped}, io.NewSectionReader(f.file, r.offset, r.length))
			end = r.at + skipped
		}
		return io.MultiReader(append(parts, text)...)
	}}, nil
}

// skipper is an empty reader, whose one Read discards n bytes of another.
type skipper struct {
	from io.Reader
	n    int64
}

func (s skipper) Read([]byte) (int, error) {
	_, err := io.CopyN(io.Discard, s.from, s.n)
	return 0, cmp.Or(err, io.EOF)
}

func (x *exchange) closeMedia() {
	if x.media != nil {
		x.media.close()
	}
	if x.withURLs != nil {
		x.withURLs.close()
	}
}
