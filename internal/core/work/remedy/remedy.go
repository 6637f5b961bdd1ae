// Package remedy holds what a user can do about a wait or a refusal. A remedy is a value. Whoever makes the decision
// offers one only after checking that it would help, and the edge words it for its reader from one table.
package remedy

import (
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Kind says what a remedy changes.
type Kind string

// The kinds of remedy, each with the fields of Remedy that it uses.
const (
	TimeLimit      Kind = "time limit"      // give the queued Task a time Limit
	Requeue        Kind = "requeue"         // submit it again, agreeing to be requeued
	GiveBack       Kind = "give back"       // request a lease again, agreeing to give it back within Limit
	Preemptible    Kind = "preemptible"     // submit it again, no longer refusing preemption
	SmallerRequest Kind = "smaller request" // submit it again with Request
	AnyGPUModel    Kind = "any GPU model"   // submit it again without naming GPU models
	OtherGPUKind   Kind = "other GPU kind"  // submit it again for the kind Name
	OtherPool      Kind = "other pool"      // submit it again to the pool Name
	Release        Kind = "release"         // end the hold on Task
	StopServers    Kind = "stop servers"    // stop its tenant's endless tasks that Name lists, until it has started

	GuaranteeModels Kind = "guarantee models" // guarantee the models GPUs; InFile
	NoFloor         Kind = "no floor"         // turn the models' floor off; InFile
	EditSettings    Kind = "edit settings"    // change the list Name of the configuration, and reload it
	HubSecret       Kind = "hub secret"       // give a model that the server downloads a Hugging Face token
	HubLogin        Kind = "hub login"        // give a command that downloads a Hugging Face token
)

// Remedy is one change that would help. The zero value is none.
type Remedy struct {
	Kind    Kind
	Task    work.TaskID
	Limit   time.Duration
	Request *work.Request
	Name    string
	GPUs    int
	InFile  bool // the configuration file defines the models' tenant, so gpupool quota set would be refused
}

// Reader is whom a remedy is worded for. The zero value may apply none.
type Reader struct {
	Role work.Role

	// Kubernetes says that the reader changes the remedy's subject in a manifest or in Helm values. A task of gpupool run
	// has flags even on a cluster.
	Kubernetes bool
}

// For words a remedy as a clause. It returns "" if the reader cannot apply it.
func (r Remedy) For(reader Reader) string {
	row, known := table()[r.Kind]
	if !known || !reader.Role.AtLeast(row.role) {
		return ""
	}
	text := row.server
	switch {
	case reader.Kubernetes:
		text = row.kubernetes
	case r.InFile:
		text = row.serverFile
	}
	request := ""
	if r.Request != nil {
		request = r.Request.String()
	}
	return strings.NewReplacer(
		"{task}", strconv.FormatUint(uint64(r.Task), 10),
		"{limit}", work.FormatDuration(r.Limit),
		"{request}", request,
		"{name}", r.Name,
		"{gpus}", strconv.Itoa(r.GPUs),
	).Replace(text)
}
