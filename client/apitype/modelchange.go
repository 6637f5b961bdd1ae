package apitype

import (
	"fmt"
	"strings"
	"time"
)

// ModelRevision is the state of a change to how a model's engines are launched.
type ModelRevision struct {
	State    string     `json:"state" enum:"untried,rolling_out,failed" doc:"untried: the model has no engine to replace. failed: the last revision that worked serves instead"`
	Failure  string     `json:"failure,omitempty" doc:"The error of its engine or worker"`
	Waits    string     `json:"waits,omitempty" doc:"Why the rollout waits, while the previous revision serves"`
	Previous *ModelSpec `json:"previous,omitempty" doc:"The last definition that worked"`
}

// ModelTransition says that an engine entered a phase. Only operators and admins get the fields after Reason.
type ModelTransition struct {
	At     time.Time `json:"at"`
	Phase  string    `json:"phase" example:"stopping"`
	Reason string    `json:"reason" doc:"A code; docs/model-changes.md lists them" example:"gpu_memory"`

	Task     uint64 `json:"task,omitempty" doc:"ID of the engine's worker"`
	Detail   string `json:"detail,omitempty" doc:"The figures that decided it, or the engine's error"`
	ForModel string `json:"for_model,omitempty" doc:"The model that gained"`
	ForTask  uint64 `json:"for_task,omitempty" doc:"The task that gained"`
}

// Why returns the reason as text.
func (t ModelTransition) Why() string {
	text := t.Reason
	if t.ForModel != "" {
		text += " for model " + t.ForModel
	} else if t.ForTask != 0 {
		text += fmt.Sprint(" for task ", t.ForTask)
	}
	return strings.TrimSuffix(text+": "+t.Detail, ": ")
}

// ModelHistoryEntry is one numbered revision of a model.
type ModelHistoryEntry struct {
	Number  int       `json:"number"`
	Created time.Time `json:"created,omitzero" doc:"Absent if an earlier release stored it"`
	Cause   string    `json:"cause,omitempty" example:"undo to 3"`
	State   string    `json:"state" enum:"untried,started,proven,failed" doc:"started: an engine passed its health check. proven: one answered an inference"`
	Serving bool      `json:"serving,omitempty" doc:"New engines get this revision, and it has not failed"`
	Use     string    `json:"use,omitempty" enum:"serving,next" doc:"serving: it has worked, and answers the model's requests. next: new engines get it, but it has not worked yet"`
	Failure string    `json:"failure,omitempty"`
	Changed []string  `json:"changed,omitempty" doc:"The fields and files in which it differs from the entry before it"`
	Commit  string    `json:"commit,omitempty" doc:"The commit of its source on the hub"`
	Spec    ModelSpec `json:"spec" doc:"What its owner said"`
}

// The values of ModelHistoryEntry.Use.
const (
	UseServing = "serving"
	UseNext    = "next"
)

// ModelExport holds the models as a configuration file would define them.
type ModelExport struct {
	Models   []ModelSpec `json:"models" nullable:"false"`
	Warnings []string    `json:"warnings,omitempty" doc:"What a server needs beside these definitions, such as the secrets that were left out"`
}

// ModelFileUse is what one revision of a model may read of Hugging Face's caches. For an unfinished task,
// Model is "task ID" and Revision is 0.
type ModelFileUse struct {
	Model    string   `json:"model"`
	Revision int      `json:"revision"`
	Needed   bool     `json:"needed" doc:"It is served, is about to be, or comes back if a change fails. Otherwise only an undo would use it"`
	Paths    []string `json:"paths,omitempty" doc:"Its files and directories in caches, with symbolic links resolved as well"`
	Repos    []string `json:"repos,omitempty" doc:"Words that may be IDs on the hub, of which it may read any file"`
}

// ModelFileUses lists the uses of all models.
type ModelFileUses struct {
	Items []ModelFileUse `json:"items" nullable:"false"`
}
