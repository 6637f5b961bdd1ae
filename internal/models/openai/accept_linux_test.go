package openai

import (
	"net"
	"testing"
	"time"
)

func TestWaitForTheServerCountsOnce(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	time.Sleep(200 * time.Millisecond) // the outage
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, accepted := ConnContext(t.Context(), conn), time.Now()
	if first, second := arrivalTime(ctx), arrivalTime(ctx); second.Sub(first) < 100*time.Millisecond || second.Before(accepted) {
		t.Errorf("the requests waited %s and %s", accepted.Sub(first), accepted.Sub(second))
	}
}
