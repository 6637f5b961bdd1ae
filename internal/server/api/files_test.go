package api_test

import (
	"bytes"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A tenant cannot fill the disk with uploads that no task uses.
func TestUnusedUploadsAreLimited(t *testing.T) {
	w := start(t, options{})
	send := func(c *client.Client) (string, error) {
		return c.Upload(t.Context(), bytes.NewReader(make([]byte, 1<<20)), 1<<20)
	}
	var name string
	for range 4 {
		var err error
		name, err = send(w.alice)
		ok(t, err)
	}
	_, err := send(w.alice)
	refused(t, err, work.CodeLimit)
	_, err = send(w.bob)
	ok(t, err)
	w.submit(w.alice, apitype.TaskSpec{Shell: &apitype.Shell{Upload: name}})
	_, err = send(w.alice)
	ok(t, err)
}
