package config

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestLenientSyntax(t *testing.T) {
	c, err := Parse("c.yaml", []byte("\uFEFF# comment\r\nqueue: {ttl: 90min, back_pressure_at: 60 %}\r\npools: [{name: a, mode: Static, ttl: none}, {name: b}]\r\n"+
		"models: [{name: m, command: [serve, 3.10, 007], aliases: [3.10], env: {A: 1.0}}]\r\n"))
	if err != nil {
		t.Fatal(err)
	}
	if p := c.WorkPools(); p[0].TTL != 0 || p[0].Mode != "static" || p[1].TTL != 90*time.Minute || p[1].BackPressureFraction != 0.6 {
		t.Errorf("got pools %+v", p)
	}
	m := c.Models[0]
	if got, want := slices.Concat(m.Command, m.Aliases, m.Env), []string{"serve", "3.10", "007", "3.10", "A=1.0"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if c, err := Parse("c.yaml", []byte("queue: {ttl: none}")); err != nil || c.Queue.TTL != 0 {
		t.Errorf("ttl: none gives %v, %v", c.Queue.TTL, err)
	}
}

func TestErrorsNameLineAndKey(t *testing.T) {
	for text, want := range map[string]string{
		"queue:\n  ttl: 3600":                  "[2:8] queue.ttl: expected a duration",
		"queue:\n  back_pressure_at: 80":       "[2:21] queue.back_pressure_at: expected a percentage",
		"queue:\nttl: 2h":                      "ttl belongs under queue",
		"server:\n  listen: 19611":             "[2:11] server.listen: expected HOST:PORT",
		"server:\n  listen: http://h:80":       "server.listen: expected HOST:PORT",
		"pools:\n- name: a\n  capacity: -1":    "[3:13] pools[0].capacity: expected 0 to",
		"queue: {}\n---\nqueue: {nonsense: 5}": "c.yaml:3: a second YAML document",
	} {
		if _, err := Parse("c.yaml", []byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestEngineInAnyCase(t *testing.T) {
	c, err := Parse("f.yaml", []byte("models: [{name: m, engine: vLLM, command: [vllm]}]"))
	if err != nil || c.Models[0].Engine != "vllm" {
		t.Errorf("got %+v, %v; want the engine vllm", c.Models, err)
	}
}
