package protocol

import (
	"strconv"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWhichVerdictHolds(t *testing.T) {
	var all PauseChecks
	add := func(result string, hostCache bool) {
		all = all.With(PauseCheck{Result: result, Version: "1", GPUKind: "H100", HostCache: hostCache})
	}
	want := func(without, with string) {
		t.Helper()
		unittest.Equal(t, "without and with a host cache", []string{all.For("1", false).Result, all.For("1", true).Result}, []string{without, with})
	}
	add(apitype.PausePending, false)
	unittest.Equal(t, "stored", len(all), 0)
	add(apitype.PausePassed, false)
	add(apitype.PauseUnchecked, false)
	want(apitype.PausePassed, apitype.PausePending)
	add(apitype.PauseUnchecked, true)
	want(apitype.PausePassed, apitype.PauseUnchecked)
	add(apitype.PauseFailed, true)
	add(apitype.PausePassed, true)
	want(apitype.PauseFailed, apitype.PauseFailed)
	unittest.Equal(t, "another version", all.For("2", true).Result, apitype.PausePending)
	unittest.Equal(t, "by kind of GPU", []int{len(all.On("H100")), len(all.On("L40S"))}, []int{2, 0})

	for version := range 2 * maxPauseChecks {
		all = all.With(PauseCheck{Result: apitype.PausePassed, Version: strconv.Itoa(version)})
	}
	unittest.Equal(t, "kept", len(all), maxPauseChecks)
}
