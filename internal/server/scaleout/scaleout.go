// Package scaleout requests more GPUs from an external autoscaler, through a command or a webhook. gpupool does
// not wait for the new machines: they join the pool when a driver discovers them.
package scaleout

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
)

const (
	// defaultTimeout is the default timeout of a request.
	defaultTimeout = 30 * time.Second
	// drainTimeout limits the wait for output after the command exits, because a child may hold the pipe open.
	drainTimeout = time.Second
	maxOutput    = 4 << 10 // bytes of output included in an error
)

// Hook is a command, a webhook, or both.
type Hook struct {
	Command []string      // run with GPUPOOL_POOL, GPUPOOL_WAITING and GPUPOOL_GPUS set
	Webhook string        // gets a POST of {"pool", "waiting", "gpus"}
	Timeout time.Duration // for both together; default 30 s
}

// Request runs the command and then calls the webhook. It returns the errors of both.
func (h Hook) Request(ctx context.Context, pool string, waiting int, gpus float64) error {
	timeout := cmp.Or(h.Timeout, defaultTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("it took longer than %s", timeout))
	defer cancel()
	var errs []error
	if len(h.Command) > 0 {
		errs = append(errs, h.run(ctx, pool, waiting, gpus))
	}
	if h.Webhook != "" {
		errs = append(errs, h.post(ctx, pool, waiting, gpus))
	}
	return errors.Join(errs...)
}

// run runs the command in its own process group, so that a timeout also kills its children.
func (h Hook) run(ctx context.Context, pool string, waiting int, gpus float64) error {
	c := exec.CommandContext(ctx, h.Command[0], h.Command[1:]...)
	c.Env = append(os.Environ(), "GPUPOOL_POOL="+pool, "GPUPOOL_WAITING="+strconv.Itoa(waiting),
		"GPUPOOL_GPUS="+strconv.FormatFloat(gpus, 'f', -1, 64))
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.WaitDelay = drainTimeout
	var out proc.Tail
	c.Stdout = &out
	c.Stderr = &out
	err := c.Run()
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay): // A successful command may leave a background process.
		return nil
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	}
	if output := out.String(); output != "" {
		return fmt.Errorf("command %s: %w; output: %s", h.Command[0], err, output)
	}
	return fmt.Errorf("command %s: %w", h.Command[0], err)
}

// post calls the webhook. Errors name only its host, because the URL may contain a secret.
func (h Hook) post(ctx context.Context, pool string, waiting int, gpus float64) error {
	u, err := url.Parse(h.Webhook)
	if err != nil {
		return errors.New("webhook: invalid address: expected something like https://example.org/scale-out")
	}
	body, err := json.Marshal(map[string]any{"pool": pool, "waiting": waiting, "gpus": gpus})
	if err != nil {
		return fmt.Errorf("webhook: %w", err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, h.Webhook, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("webhook %s: the request cannot be made", u.Host)
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		if urlErr, ok := errors.AsType[*url.Error](err); ok {
			err = urlErr.Err // Drop the URL.
		}
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return fmt.Errorf("webhook %s: %w", u.Host, err)
	}
	defer resp.Body.Close()
	output, _ := io.ReadAll(io.LimitReader(resp.Body, maxOutput)) // The body is used only in the error.
	if resp.StatusCode >= 300 {
		return fmt.Errorf("webhook %s: responded with %s, expected success; body: %s",
			u.Host, resp.Status, strings.TrimSpace(strings.ToValidUTF8(string(output), "?")))
	}
	return nil
}
