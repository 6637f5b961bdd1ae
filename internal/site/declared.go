package site

import "context"

// DeclaredModels is the state of the models in the configuration file. Its JSON is stored in the cluster.
type DeclaredModels struct {
	Digest   string            `json:"digest"`             // identifies the entries that the server has applied
	Problems map[string]string `json:"problems,omitempty"` // by model
	Starting []string          `json:"starting,omitempty"` // their latest revision is being prepared or started
	Untried  []string          `json:"untried,omitempty"`  // nothing has started their latest revision
}

// ModelPublisher shows the state of declared models to whoever declared them.
type ModelPublisher interface {
	// Publish is called every few seconds, from one goroutine. The next call makes up for one that failed.
	Publish(ctx context.Context, models DeclaredModels) error
}
