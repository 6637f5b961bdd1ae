package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/gpupool/gpupool/client/apitype"
)

// ChatCompletion posts a request in OpenAI's format to /v1/chat/completions, and returns the response
// body, which the caller must close. It is never retried. Any status other than 200 is an [*Error]
// with the engine's or the gateway's message. OpenAI's own SDKs also work with this endpoint.
func (c *Client) ChatCompletion(ctx context.Context, request any) (io.ReadCloser, error) {
	return c.chat(ctx, request, false /* isTest */)
}

// TryChat is [Client.ChatCompletion] for a test of a model. An operator's test leaves nothing in a
// llama.cpp's cache that would need a restart when the model's first tenant calls.
func (c *Client) TryChat(ctx context.Context, request any) (io.ReadCloser, error) {
	return c.chat(ctx, request, true /* isTest */)
}

func (c *Client) chat(ctx context.Context, request any, isTest bool) (io.ReadCloser, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.base+"/v1/chat/completions", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if err := c.setAuthHeaders(ctx, req.Header); err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if isTest {
		req.Header.Set(apitype.HeaderTest, "1")
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.transportError(err, true /* idempotent */)
	}
	if resp.StatusCode == http.StatusOK {
		return resp.Body, nil
	}
	defer resp.Body.Close()
	// An engine's error is passed through, so the body may have any form.
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10))
	var failure struct {
		Error struct{ Message, Code string }
	}
	_ = json.Unmarshal(text, &failure)
	return nil, &Error{
		Status: resp.StatusCode,
		Title:  http.StatusText(resp.StatusCode),
		Code:   cmp.Or(Code(failure.Error.Code), codeUnexpected),
		Detail: fmt.Sprintf("%s: %s", resp.Status, cmp.Or(failure.Error.Message, string(bytes.TrimSpace(text)))),
	}
}
