package client

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
)

// Models lists the models that the caller may use.
func (c *Client) Models(ctx context.Context) ([]apitype.Model, error) {
	all, err := c.ModelList(ctx)
	return all.Data, err
}

// ModelList returns the models together with the memory ledger of each worker.
func (c *Client) ModelList(ctx context.Context) (all apitype.ModelList, err error) {
	k := get("/v1/models", nil)
	k.header = http.Header{"Gpupool-View": {"manage"}} // This view has unlisted models, and no entries for aliases.
	err = c.do(ctx, k, &all)
	return all, err
}

// Model returns a served model by its name or an alias.
func (c *Client) Model(ctx context.Context, name string) (m apitype.Model, err error) {
	err = c.do(ctx, get("/v1/models/"+url.PathEscape(name), nil), &m)
	return m, err
}

// PutModel adds a model, or replaces its whole definition. It requires the operator role.
func (c *Client) PutModel(ctx context.Context, s apitype.ModelSpec) (m apitype.Model, err error) {
	err = c.do(ctx, call{method: http.MethodPut, path: "/v1/models", body: s, idempotent: true}, &m)
	return m, err
}

// DeleteModel removes a model. Requests in flight finish first. It requires the operator role.
func (c *Client) DeleteModel(ctx context.Context, name string) error {
	return c.do(ctx, call{method: http.MethodDelete, path: "/v1/models/" + url.PathEscape(name)}, nil)
}

// ModelLogs returns the last lines of the output of a model's engines: all if lines is 0, and none if
// it is -1. With follow, it goes on to stream new output. The caller must close it. It requires the
// operator role.
func (c *Client) ModelLogs(ctx context.Context, name string, lines int, follow bool) (io.ReadCloser, error) {
	k := get(modelPath(name, "logs"), url.Values{"tail": {strconv.Itoa(lines)}, "follow": {strconv.FormatBool(follow)}})
	k.accept = "text/plain"
	resp, err := c.open(ctx, k)
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

func modelPath(name, action string) string {
	return "/v1/models/" + url.PathEscape(name) + "/" + action
}

// UpdateModel changes the fields that u names, and keeps the others. It requires the operator role.
func (c *Client) UpdateModel(ctx context.Context, name string, u apitype.ModelUpdate) (m apitype.Model, err error) {
	u.Spec.Name = name
	err = c.do(ctx, call{method: http.MethodPost, path: modelPath(name, "update"), body: u, idempotent: true}, &m)
	return m, err
}

// LoadModel starts or wakes a model without an inference request. It returns at once, and
// [apitype.Model.Loading] stays set until the model is awake or has failed. It requires the operator
// role.
func (c *Client) LoadModel(ctx context.Context, name string) (m apitype.Model, err error) {
	err = c.do(ctx, call{method: http.MethodPost, path: modelPath(name, "load"), idempotent: true}, &m)
	return m, err
}

// SleepModel puts a model's idle engines to sleep, where they can. It returns at once, and requires the operator role.
func (c *Client) SleepModel(ctx context.Context, name string) (m apitype.Model, err error) {
	err = c.do(ctx, call{method: http.MethodPost, path: modelPath(name, "sleep"), idempotent: true}, &m)
	return m, err
}

// UnloadModel stops a model's engines once their requests in flight have finished. It returns at once,
// and the next request starts the model again. It requires the operator role.
func (c *Client) UnloadModel(ctx context.Context, name string) (m apitype.Model, err error) {
	err = c.do(ctx, call{method: http.MethodPost, path: modelPath(name, "unload"), idempotent: true}, &m)
	return m, err
}

// ModelUsage returns the request and token counts for each model and each key that the caller may see.
func (c *Client) ModelUsage(ctx context.Context) ([]apitype.KeyUsage, error) {
	var all apitype.UsageList
	err := c.do(ctx, get("/v1/model-usage", nil), &all)
	return all.Items, err
}

// ModelHost describes where the engines of a model would run if the caller added it to a pool. An
// empty pool means the first. It requires the operator role.
func (c *Client) ModelHost(ctx context.Context, pool string) (h apitype.ModelHost, err error) {
	err = c.do(ctx, get("/v1/model-host", url.Values{"pool": {pool}}), &h)
	return h, err
}
