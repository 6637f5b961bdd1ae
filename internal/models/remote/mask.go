package remote

import (
	"bytes"
	"io"
)

// minMaskedKey is the length of a key that no answer has by chance. A local server's key may be a word such as "none".
const minMaskedKey = 16

// mask overwrites the key wherever a response quotes it, as some errors do. The length stays the same.
func mask(body io.ReadCloser, key string, isError bool) io.ReadCloser {
	if key == "" || !isError && len(key) < minMaskedKey {
		return body
	}
	return &masker{ReadCloser: body, key: []byte(key)}
}

type masker struct {
	io.ReadCloser
	key   []byte
	data  []byte // read, and not yet returned
	ready int    // of data; the rest may be the start of the key
	err   error
}

func (m *masker) Read(p []byte) (n int, _ error) {
	for m.ready == 0 && m.err == nil && len(p) > 0 {
		n, m.err = m.ReadCloser.Read(p)
		if m.data = append(m.data, p[:n]...); bytes.Contains(m.data, m.key) {
			m.data = bytes.ReplaceAll(m.data, m.key, bytes.Repeat([]byte("*"), len(m.key)))
		}
		m.ready = max(len(m.data)-len(m.key)+1, 0)
		for m.ready < len(m.data) && (m.err != nil || m.data[m.ready] != m.key[0] || !bytes.HasPrefix(m.key, m.data[m.ready:])) {
			m.ready++
		}
	}
	n = copy(p, m.data[:m.ready])
	m.data, m.ready = m.data[:copy(m.data, m.data[n:])], m.ready-n
	if m.ready > 0 {
		return n, nil
	}
	return n, m.err
}
