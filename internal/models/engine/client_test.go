package engine

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// stubEngine serves canned bodies by path, accepts every POST, and requires a key. posts returns the POSTs since its last call.
func stubEngine(t *testing.T, bodies map[string]string) (c *Client, posts func() []string) {
	received := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch body, _ := io.ReadAll(r.Body); {
		case r.Header.Get("Authorization") != "Bearer key":
			w.WriteHeader(http.StatusUnauthorized)
		case r.Method == http.MethodPost:
			received <- r.URL.Path + " " + string(body)
		case bodies[r.URL.Path] == "":
			w.WriteHeader(http.StatusNotFound)
		default:
			fmt.Fprint(w, bodies[r.URL.Path])
		}
	}))
	t.Cleanup(server.Close)
	return &Client{BaseURL: server.URL, Key: "key"}, func() (all []string) {
		for len(received) > 0 {
			all = append(all, <-received)
		}
		return all
	}
}

func TestSGLangControl(t *testing.T) {
	c, posts := stubEngine(t, map[string]string{"/get_server_info": `{"version": "1.0.1"}`, "/metrics": "sglang:num_queue_reqs 3", "/health_generate": "ok"})
	k := sgLang()
	started, err := k.Prepare(Command{Args: []string{"sglang", "serve", "m"}}, Setup{Key: "key"})
	unittest.Contains(t, "Prepare", err, "")
	unittest.Equal(t, "keys", started.Files["key.yaml"], `{"api-key":"key","admin-api-key":"key"}`)
	can := k.Inspect(t.Context(), c, started)
	unittest.Contains(t, "sleep and wake", errors.Join(k.Sleep(t.Context(), c, can), k.Wake(t.Context(), c, can)), "")
	unittest.Equal(t, "calls", posts(), []string{`/pause_generation {"mode":"retract"}`, "/release_memory_occupation {}", "/resume_memory_occupation {}", "/continue_generation {}"})
	unittest.Equal(t, "requests", fmt.Sprint(k.CountRequests(t.Context(), c)), "3 <nil>")
}

func TestLlamaCPPControl(t *testing.T) {
	c, posts := stubEngine(t, map[string]string{"/lora-adapters": `[{"id": 0, "path": "/a"}, {"id": 1, "path": "/b"}]`})
	k := llamaCPP()
	for _, lora := range []LoRA{{}, {Slots: 1}} {
		unittest.Contains(t, "Configure", k.Configure(t.Context(), c, Command{setup: Setup{LoRA: lora}}), "")
	}
	unittest.Equal(t, "calls", posts(), []string{"/lora-adapters []"})
	id, err := k.LoadAdapter(t.Context(), c, LoadedAdapter{Adapter: Adapter{Path: "/b"}})
	unittest.Contains(t, "LoadAdapter", err, "")
	unittest.Equal(t, "ID", id, "1")
}

func TestVLLMAbilities(t *testing.T) {
	for body, sleeps := range map[string]bool{`{"is_sleeping": false}`: true, "{}": false} {
		c, _ := stubEngine(t, map[string]string{"/version": `{"version": "0.16.0"}`, "/is_sleeping": body})
		want := Abilities{Version: "0.16.0", CanSleep: sleeps}
		if sleeps {
			want.StockSleep = "the faster one needs vLLM 0.36 or later"
		}
		unittest.Equal(t, body, vLLM().Inspect(t.Context(), c, Command{}), want)
	}
}

func TestOnlyOtherWeightsResetThePrefixCache(t *testing.T) {
	for weights, want := range map[string]int{"": 1, "/new": 2} {
		c, posts := stubEngine(t, nil)
		unittest.Contains(t, "reload", reloadVLLM(t.Context(), c, weights), "")
		if got := posts(); len(got) != want || !strings.Contains(got[0], weights) {
			t.Errorf("weights %q: got %q", weights, got)
		}
	}
}
