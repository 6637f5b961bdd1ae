package api

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/serving"
)

func (s *tenantAPI) secretRoutes() {
	g := s.group("secrets")
	register(g, op{
		id:      "list-secrets",
		route:   "GET /v1/tenants/{name}/secrets",
		summary: "List the names of a tenant's secrets; values are never returned",
	}, s.listSecrets)
	register(g, op{
		id:      "put-secret",
		route:   "PUT /v1/tenants/{name}/secrets/{secret}",
		summary: "Store a secret for the tenant's tasks",
	}, s.putSecret)
	register(g, op{
		id:      "delete-secret",
		route:   "DELETE /v1/tenants/{name}/secrets/{secret}",
		summary: "Delete a secret; running tasks keep its value",
	}, s.deleteSecret)
}

// SecretPath names a secret.
type SecretPath struct {
	NamePath
	Secret string `path:"secret" maxLength:"128" doc:"Name of the secret: letters, digits and . _ -"`
}

// checkOwnTenant refuses another tenant before it looks for it, so that its existence is not revealed.
func (s *tenantAPI) checkOwnTenant(ctx context.Context, name string) error {
	if err := callerFrom(ctx).checkOwns(name); err != nil {
		return err
	}
	if !s.Loop.Auth().HasTenant(name) {
		return unknownTenant(name)
	}
	return nil
}

func (s *tenantAPI) listSecrets(ctx context.Context, in *NamePath) (*response[apitype.Page[string]], error) {
	if err := s.checkOwnTenant(ctx, in.Name); err != nil {
		return nil, err
	}
	names, err := s.Secrets.List(in.Name)
	return respond(apitype.Page[string]{Items: names}, err)
}

func (s *tenantAPI) putSecret(ctx context.Context, in *struct {
	SecretPath
	Body apitype.SecretValue
}) (*struct{}, error) {
	s.tenantMu.Lock() // A concurrent removal could otherwise leave the secret to a later tenant of that name.
	defer s.tenantMu.Unlock()
	if err := s.ensureModelsTenant(ctx, in.Name); err != nil {
		return nil, err
	}
	if err := s.checkOwnTenant(ctx, in.Name); err != nil {
		return nil, err
	}
	if err := s.Owners.BeforeUse(ctx, s.Loop, in.Name); err != nil {
		return nil, err
	}
	return nil, s.Secrets.Set(in.Name, in.Secret, in.Body.Value)
}

func (s *tenantAPI) deleteSecret(ctx context.Context, in *SecretPath) (*struct{}, error) {
	if err := s.checkOwnTenant(ctx, in.Name); err != nil {
		return nil, err
	}
	return nil, s.Secrets.Remove(in.Name, in.Secret)
}

// ensureModelsTenant creates the model gateway's own tenant, so that an operator can store secrets for it before adding
// the first model. It does nothing for other tenants or callers.
func (s *tenantAPI) ensureModelsTenant(ctx context.Context, tenant string) error {
	if tenant != serving.WorkerTenant || s.Loop.Auth().HasTenant(tenant) {
		return nil
	}
	if mayAddModels := ruleOf("put-model").permits(callerFrom(ctx), true /* writes */) == nil; !mayAddModels {
		return nil
	}
	return s.Models.EnsureTenant(ctx)
}
