package models

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestFitPromisesOneNeighbourAtATime(t *testing.T) {
	for want, beside := range map[string][]string{
		"It can be awake beside a.":            {"a"},
		"It can be awake beside each of a, b.": {"a", "b"},
	} {
		unittest.Equal(t, "lines", fitLines(&apitype.ModelFit{Summary: "It fits.", Beside: beside}), []string{"It fits.", want})
	}
}
