package api

// aliasRoutes registers superseded routes, which are kept for compatibility.
func aliasRoutes(s *server, pools *poolAPI, tokens *tokenAPI) {
	const path = "/v1/tenants/{name}/tokens"
	register(s, op{
		id:          "pool-shadow",
		method:      get,
		path:        "/v1/pools/{name}/shadow",
		tag:         "pool",
		summary:     "Show what a pool would allocate in dynamic mode",
		description: "The same as the field shadow of list-pools.",
	}, pools.poolShadow)
	register(s, op{
		id:          "create-token",
		method:      post,
		path:        path,
		tag:         "tenants",
		status:      201,
		summary:     "Create a tenant token that never expires",
		description: "Prefer make-token, whose tokens have a name and an expiry.",
	}, tokens.createTenantToken)
	register(s, op{
		id:      "revoke-tokens",
		method:  del,
		path:    path,
		tag:     "tenants",
		status:  204,
		summary: "Revoke all tokens of a tenant",
	}, tokens.revokeTenantTokens)
}
