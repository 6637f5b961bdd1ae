package auth

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/oauth2"

	"github.com/gpupool/gpupool/client/apitype"
)

// Provider returns the endpoints that the CLI needs for the device authorization flow.
// They come from OIDC discovery, which stores them in o.
func (o *OIDC) Provider(ctx context.Context) (apitype.LoginProvider, error) {
	if _, err := o.discover(ctx); err != nil {
		return apitype.LoginProvider{}, err
	}
	return apitype.LoginProvider{
		Issuer:    o.opts.Issuer,
		ClientID:  o.opts.Audience,
		Scopes:    o.scopes(),
		DeviceURL: o.endpoint.DeviceAuthURL,
		TokenURL:  o.endpoint.TokenURL,
		RevokeURL: o.revokeURL,
	}, nil
}

func (o *OIDC) scopes() []string {
	if len(o.opts.Scopes) > 0 {
		return slices.Clone(o.opts.Scopes)
	}
	return []string{"openid", "profile", "email", "offline_access"}
}

// AuthCodeConfig returns the OAuth2 configuration for the authorization code flow. The client is public (it has no
// secret) and relies on PKCE.
func (o *OIDC) AuthCodeConfig(ctx context.Context, redirect string) (*oauth2.Config, error) {
	if _, err := o.discover(ctx); err != nil {
		return nil, err
	}
	endpoint := o.endpoint
	endpoint.AuthStyle = oauth2.AuthStyleInParams
	scopes := slices.DeleteFunc(o.scopes(), func(s string) bool { return s == "offline_access" }) // A session is not refreshed.
	return &oauth2.Config{ClientID: o.opts.Audience, Endpoint: endpoint, RedirectURL: redirect, Scopes: scopes}, nil
}

// Redeem exchanges an authorization code for an ID token, and returns its identity.
func (o *OIDC) Redeem(ctx context.Context, redirect, code, verifier string) (Identity, error) {
	config, err := o.AuthCodeConfig(ctx, redirect)
	if err != nil {
		return Identity{}, err
	}
	token, err := config.Exchange(context.WithValue(ctx, oauth2.HTTPClient, o.client), code, oauth2.VerifierOption(verifier))
	if err != nil {
		return Identity{}, fmt.Errorf("the OIDC provider did not accept the sign-in: %w", err)
	}
	idToken, _ := token.Extra("id_token").(string)
	if idToken == "" {
		return Identity{}, errors.New("the OIDC provider returned no ID token: auth.oidc.scopes must include openid")
	}
	return o.Verify(ctx, idToken)
}
