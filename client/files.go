package client

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"strconv"
)

// chunkSize is the size of one upload request, and so the most that a retry sends again.
const chunkSize = 512 << 10

// Upload sends a gzipped tar archive in chunks, and returns the name to put into
// [apitype.Shell.Upload]. size is the total size of the unpacked files, in bytes.
func (c *Client) Upload(ctx context.Context, archive io.Reader, size int64) (name string, err error) {
	name = rand.Text()
	buf := make([]byte, chunkSize)
	for offset := int64(0); ; {
		n, err := io.ReadFull(archive, buf)
		eof := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		if err != nil && !eof {
			return "", err
		}
		if n == 0 { // The previous chunk was the last.
			return name, nil
		}
		q := values("at", strconv.FormatInt(offset, 10), "size", strconv.FormatInt(size, 10))
		if err := c.do(ctx, call{method: http.MethodPut, path: "/v1/uploads/" + name, query: q, raw: buf[:n], idempotent: true}, nil); err != nil {
			return "", err
		}
		offset += int64(n)
		if eof {
			return name, nil
		}
	}
}

// Files returns a tar archive of the files that a task wrote in its own working directory. The caller
// must close it.
func (c *Client) Files(ctx context.Context, id uint64) (io.ReadCloser, error) {
	return c.openBody(ctx, get(taskPath(id)+"/files"))
}
