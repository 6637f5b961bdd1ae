package engine

import (
	"context"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The build that the tests install steers its chat route, and not /v1/messages.
func TestSteeringIsFoundOut(t *testing.T) {
	hosttest.Long(t)
	program, file := hosttest.LanguageModel(t)
	address := hosttest.FreeAddress(t)
	server := exec.CommandContext(t.Context(), program, "-m", file, "-c", "512", "-np", "3", "-cram", "0", "--port", address[strings.LastIndexByte(address, ':')+1:])
	unittest.Contains(t, "start", server.Start(), "")
	ended, stop := context.WithCancel(t.Context())
	go func() { _ = server.Wait(); stop() }()
	c := &Client{BaseURL: "http://" + address}
	unittest.Contains(t, "ready", Poll(ended, func() (bool, error) {
		_, err := c.do(ended, http.MethodGet, "/health", nil)
		return err == nil, nil
	}), "")

	slots := LlamaSlots(c.do)
	props, err := slots.Props(t.Context())
	count := int(props.Slots)
	unittest.Contains(t, "Props", err, "")
	unittest.Equal(t, "it copies from busy slots", props.CopiesBusySlots(), false)
	unittest.Equal(t, "slots", count, 3)
	for range count + 1 {
		unittest.Equal(t, "/v1/messages", slots.Steers(t.Context(), "/v1/messages"), false)
	}
	unittest.Equal(t, chatRoute, slots.Steers(t.Context(), chatRoute), true)
}
