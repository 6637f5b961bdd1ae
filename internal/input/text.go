package input

import (
	"bufio"
	"bytes"
	"io"
	"os"
	"strings"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"
	"golang.org/x/text/transform"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

const byteOrderMark = "\uFEFF"

// decodeToUTF8 returns r as UTF-8 without a byte-order mark (BOM). It recognises UTF-32 by its BOM, and UTF-16 by its
// BOM or by two leading ASCII characters. Other bytes pass through, valid or not.
func decodeToUTF8(r io.Reader) io.Reader {
	b := bufio.NewReader(r)
	head, err := b.Peek(4)
	if err != nil { // Peek has consumed the error, so replay it after the bytes
		r = io.MultiReader(bytes.NewReader(head), failingReader{err})
	} else {
		r = b
	}
	var from encoding.Encoding
	switch h := string(head); {
	case strings.HasPrefix(h, byteOrderMark):
		_, _ = io.CopyN(io.Discard, r, int64(len(byteOrderMark))) // these bytes are buffered
		return r
	case h == "\xff\xfe\x00\x00", h == "\x00\x00\xfe\xff": // UseBOM lets the BOM override the byte order.
		from = utf32.UTF32(utf32.LittleEndian, utf32.UseBOM)
	case strings.HasPrefix(h, "\xff\xfe"), strings.HasPrefix(h, "\xfe\xff"), // a UTF-16 BOM, in either byte order
		len(h) == 4 && h[0] != 0 && h[1] == 0 && h[2] != 0 && h[3] == 0: // two little-endian ASCII characters
		from = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM)
	case len(h) == 4 && h[0] == 0 && h[1] != 0 && h[2] == 0 && h[3] != 0: // two big-endian ASCII characters
		from = unicode.UTF16(unicode.BigEndian, unicode.UseBOM)
	default:
		return r
	}
	return from.NewDecoder().Reader(r)
}

type failingReader struct{ err error }

func (f failingReader) Read([]byte) (int, error) { return 0, f.err }

// newlineNormalizer is a transformer that turns CRLF and CR into LF.
type newlineNormalizer struct{ afterCR bool }

// Reset implements transform.Transformer.
func (n *newlineNormalizer) Reset() { n.afterCR = false }

// Transform implements transform.Transformer.
func (n *newlineNormalizer) Transform(dst, src []byte, _ bool) (written, read int, err error) {
	for ; read < len(src); read++ {
		if written == len(dst) {
			return written, read, transform.ErrShortDst
		}
		c := src[read]
		skip := c == '\n' && n.afterCR
		n.afterCR = c == '\r'
		if n.afterCR {
			c = '\n'
		}
		if !skip {
			dst[written] = c
			written++
		}
	}
	return written, read, nil
}

// newTextReader returns r as UTF-8 with LF line ends.
func newTextReader(r io.Reader) io.Reader {
	return transform.NewReader(decodeToUTF8(r), &newlineNormalizer{})
}

// ReadAll reads all of r. It refuses input of more than limit bytes and never truncates.
func ReadAll(path string, r io.Reader, limit int) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err == nil && len(b) > limit {
		return nil, errorAt(path, 0, "it is larger than the limit of %d bytes: is it the right file?", limit)
	}
	return b, err
}

// ReadFile reads a file or a pipe of at most MaxFileBytes.
func ReadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadAll(path, f, MaxFileBytes)
}

// codeFence matches a file that was copied from Markdown together with its fence.
var codeFence = lazyregexp.New("(?s)^(\\s*)```[\\w-]* *(\n.*\n)```\\s*$")

// documentText returns a whole file as text with LF line ends. Line numbers stay the same.
func documentText(path string, b []byte) (string, error) {
	if len(b) > MaxFileBytes {
		return "", errorAt(path, 0, "it is larger than the limit of %d bytes: is it the right file?", MaxFileBytes)
	}
	b, err := io.ReadAll(newTextReader(bytes.NewReader(b)))
	if err != nil {
		return "", errorAt(path, 0, "it cannot be decoded (%s): save it as UTF-8", err)
	}
	if before, _, found := bytes.Cut(b, []byte{0}); found {
		return "", errorAt(path, 1+bytes.Count(before, []byte("\n")), "expected text, got a zero byte: is it the right file?")
	}
	if m := codeFence().FindSubmatch(b); m != nil {
		return string(m[1]) + string(m[2]), nil
	}
	return string(b), nil
}

const notUTF8 = "this is not UTF-8 (Latin-1, perhaps): save the file as UTF-8, or convert it with iconv -f latin1 -t utf-8"
