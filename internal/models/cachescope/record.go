package cachescope

import (
	"bytes"
	"compress/flate"
	"encoding/base64"
	"io"
	"strings"
)

// Operators is Call.Tenant of admins and operators.
const Operators = "operators"

// Call is what a request means for the cache of an engine that takes no salt. It is zero for one without a prompt.
type Call struct {
	Scope  string // on SGLang
	Tenant string // the scope on llama.cpp

	Pools    bool // it embeds, scores or classifies
	Unmarked bool // it is no chat, so no template can mark it
	Tagged   bool // it is an operator's, and its text begins with the tag, which sets it apart on any engine

	HasTag  bool // a tenant's text has that tag
	HasMark bool // an unmarked prompt begins like a marked chat
}

// Record says who has called a model. The JSON keys are persisted.
type Record struct {
	First   string `json:"first,omitempty"`   // the one scope that has used its bare engine, or "" if there is no such scope
	Several bool   `json:"several,omitempty"` // others have called too

	// Epoch rises when the record is cleared. Engines from before that have the prompts of callers whom it has forgotten.
	Epoch int `json:"epoch,omitempty"`

	// The others are for llama.cpp. ByTenant is false in a record of data format 14, in which a key could be a scope.
	ByTenant        bool   `json:"by_tenant,omitempty"`
	Tagged          bool   `json:"tagged,omitempty"`           // there has been a tagged call
	Unmarked        string `json:"unmarked,omitempty"`         // the first tenant with an unmarked call
	SeveralUnmarked bool   `json:"several_unmarked,omitempty"` // its engines must be steered

	Templates [2]Template `json:"templates,omitzero"` // of the last two launches, since one may be on trial
}

// Template is the chat template that a launch's engine has reported. The JSON keys are persisted.
type Template struct {
	LaunchID string `json:"launch,omitempty"`
	Packed   string `json:"packed,omitempty"` // deflated, in base64; "" if no mark can be put before it
}

// Includes reports whether a call from a scope changes nothing on SGLang.
func (s Record) Includes(scope string) bool { return s.Several || s.First == scope }

// IsEmpty reports whether no call has ever been recorded.
func (s Record) IsEmpty() bool { return s.First == "" && !s.Several && !s.ByTenant && s.Epoch == 0 }

// Cleared returns the record of a model that starts afresh, with new engines.
func (s Record) Cleared() Record {
	return Record{Epoch: s.Epoch + 1, ByTenant: s.ByTenant, Templates: s.Templates}
}

// KnowsTemplate reports whether a launch's template has been stored, or found to be of no use.
func (s Record) KnowsTemplate(launchID string) bool {
	return s.Templates[0].LaunchID == launchID || s.Templates[1].LaunchID == launchID
}

// CannotMark reports whether a launch's template has been found to be of no use.
func (s Record) CannotMark(launchID string) bool {
	useless := Template{LaunchID: launchID}
	return s.Templates[0] == useless || s.Templates[1] == useless
}

// Template returns a launch's chat template, or "" if that is unknown or cannot be marked.
func (s Record) Template(launchID string) string {
	for _, t := range s.Templates {
		if t.LaunchID == launchID {
			if text, err := io.ReadAll(flate.NewReader(base64.NewDecoder(base64.StdEncoding, strings.NewReader(t.Packed)))); err == nil {
				return string(text)
			}
		}
	}
	return ""
}

// WithTemplate returns the record with a launch's chat template. "" says that no mark can be put before it.
func (s Record) WithTemplate(launchID, text string) Record {
	const maxPacked = 96 << 10 // The whole record is written with each measurement.
	var packed bytes.Buffer
	w, _ := flate.NewWriter(&packed, flate.BestCompression) // The level is valid, and a buffer takes everything.
	_, _ = io.WriteString(w, text)
	_ = w.Close()
	t := Template{LaunchID: launchID}
	if text != "" && packed.Len() <= maxPacked {
		t.Packed = base64.StdEncoding.EncodeToString(packed.Bytes())
	}
	if s.Templates[0].LaunchID != launchID {
		s.Templates[1] = s.Templates[0]
	}
	s.Templates[0] = t
	return s
}

// imitates reports whether a call could match prompts that a mark or a tag sets apart.
func (s Record) imitates(c Call) bool {
	return c.Tenant != Operators && (c.HasMark || c.HasTag && s.Tagged)
}

func (s Record) with(scope string) Record {
	switch {
	case s.Includes(scope):
	case s.First == "":
		s.First = scope
	default:
		s.Several = true
	}
	return s
}
