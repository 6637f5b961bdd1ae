package config

import (
	"testing"
	"time"
)

func TestMaxGraceOfZeroIsTheDefault(t *testing.T) {
	a := Default().Allocation
	want := a.LongestGrace()
	if a.MaxGrace = 0; a.LongestGrace() != want || want != 10*time.Minute {
		t.Errorf("0 gives %s, and the default is %s", a.LongestGrace(), want)
	}
}
