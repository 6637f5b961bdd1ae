package access

import (
	"context"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

// tokenIDs resolves IDs and names among the tokens that the caller manages.
func tokenIDs(ctx context.Context, api *client.Client, refs ...string) ([]string, error) {
	tokens, err := api.Tokens(ctx)
	if err != nil {
		return nil, err
	}
	var ids []string
	for _, ref := range refs {
		id, err := tokenID(tokens, ref)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids, nil
}

// tokenID returns the ID of the only token with a name. Any other reference is returned as it is, for the server to
// judge. An ID goes before a name, so that nobody can divert a revocation by naming a key after another's ID.
func tokenID(tokens []apitype.TokenInfo, ref string) (string, error) {
	if ref == "" || ref == "admin" { // The admin token is not listed.
		return ref, nil
	}
	id := ref
	var named []string
	for _, t := range tokens {
		if t.ID == ref {
			return ref, nil
		}
		if t.Name == ref {
			id = t.ID
			named = append(named, describeToken(t))
		}
	}
	if len(named) > 1 {
		return "", cmdenv.Usagef("%d tokens are named %q, so give an ID: %s", len(named), ref, strings.Join(named, "; "))
	}
	return id, nil
}
