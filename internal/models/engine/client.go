package engine

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// Client sends control requests to an engine.
type Client struct {
	BaseURL string // http://127.0.0.1:PORT
	Key     string

	NoLogprobs bool // Probe asks for the text alone
}

// StatusError is a response other than 200.
type StatusError struct {
	Request string
	Status  int
	Body    string
}

func (e *StatusError) Error() string {
	return fmt.Sprintf("%s returned status %d: %.400s", e.Request, e.Status, e.Body)
}

const maxResponseBytes = 8 << 20

// Get reads a path.
func (c *Client) Get(ctx context.Context, path string) ([]byte, error) {
	return c.do(ctx, http.MethodGet, path, nil)
}

func (c *Client) getJSON(ctx context.Context, path string, response any) error {
	b, err := c.Get(ctx, path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, response); err != nil {
		return fmt.Errorf("GET %s: expected JSON, got %.100q: %w", path, b, err)
	}
	return nil
}

// post sends request as JSON and decodes the reply into response. Either may be nil. An empty reply is not decoded.
func (c *Client) post(ctx context.Context, path string, request, response any) (err error) {
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return err
		}
	}
	if body, err = c.do(ctx, http.MethodPost, path, body); err != nil || response == nil || len(body) == 0 {
		return err
	}
	return json.Unmarshal(body, response)
}

// send returns the response to a request, whatever its status. The caller closes its body.
func (c *Client) send(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, c.BaseURL+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Close = true // engines close idle connections after 5 s, and a POST that races with that is not retried
	r.Header.Set("Content-Type", "application/json")
	if c.Key != "" {
		r.Header.Set("Authorization", "Bearer "+c.Key)
	}
	return http.DefaultClient.Do(r)
}

func (c *Client) do(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	resp, err := c.send(ctx, method, path, body)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err == nil && resp.StatusCode != http.StatusOK {
		err = &StatusError{Request: method + " " + path, Status: resp.StatusCode, Body: string(bytes.TrimSpace(b))}
	}
	return b, err
}

// resumeIfRefused takes the outcome of a sleep. If that has the engine's words for a refusal, it posts to the path that
// resumes the engine, and returns ErrSleepRefused.
func (c *Client) resumeIfRefused(ctx context.Context, sleepErr error, words, resumePath string) error {
	if status, ok := errors.AsType[*StatusError](sleepErr); !ok || !strings.Contains(status.Body, words) {
		return sleepErr
	}
	if err := c.post(ctx, resumePath, struct{}{}, nil); err != nil {
		return fmt.Errorf("%w, and then: %w", sleepErr, err)
	}
	return fmt.Errorf("%w: %w", ErrSleepRefused, sleepErr)
}

// models lists the names that the engine serves, or none if it does not say.
func (c *Client) models(ctx context.Context) (names []string) {
	var list struct {
		Data []struct {
			ID string `json:"id"`
		} `json:"data"`
	}
	if c.getJSON(ctx, "/v1/models", &list) != nil {
		return nil
	}
	for _, m := range list.Data {
		names = append(names, m.ID)
	}
	return names
}

// Poll calls check until it reports true or fails. The interval grows with the time spent, so that a short wait ends
// promptly and a long one costs little.
func Poll(ctx context.Context, check func() (done bool, err error)) error {
	for began := time.Now(); ; {
		if done, err := check(); done || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(min(5*time.Millisecond+time.Since(began)/50, time.Second)):
		}
	}
}
