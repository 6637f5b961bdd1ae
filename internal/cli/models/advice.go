package models

import (
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// adviseOnEngine says what an engine on this machine loses or may lack. It is called before a download and again once the
// model is stored, and prints each line once.
func (a *app) adviseOnEngine(w io.Writer, host apitype.ModelHost, s apitype.ModelSpec) {
	if !isThisHost(host) || s.Image != "" {
		return
	}
	for _, line := range engine.Advice(s.Command, slices.Concat(os.Environ(), s.Env)) {
		if !slices.Contains(a.advised, line) {
			a.advised = append(a.advised, line)
			fmt.Fprintln(w, line)
		}
	}
}
