package api_test

import (
	"bytes"
	"strings"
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

func TestOversizedUploadWithoutDeclaredSize(t *testing.T) {
	w := start(t, options{})
	a := w.call(w.aliceToken, "PUT", "/v1/uploads/abcdefghijklmnopqrst?at=2097152", "x", "Content-Type", "application/octet-stream")
	if !strings.Contains(a.body, "the directory has 2MiB") {
		t.Errorf("got %d %s, want the size so far", a.status, a.body)
	}
}
