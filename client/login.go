package client

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
)

// WithTokenSource makes the client call source before each request, for tokens that expire. It
// overrides the token given to [New], which may then be empty. An empty token from the source is not
// sent, and an error from it fails the call.
func WithTokenSource(source func(context.Context) (string, error)) Option {
	return func(c *Client) { c.tokenSource = source }
}

// LoginProvider returns the OIDC provider at which the server's users log in. It requires no
// authentication.
func (c *Client) LoginProvider(ctx context.Context) (apitype.LoginProvider, error) {
	return fetch[apitype.LoginProvider](ctx, c, get(apitype.LoginPath))
}
