package commands

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

// An idle node has the states that Slurm 22.05 printed with such reservations. The $ is from sinfo(1).
func TestStateOfANodeWithBookings(t *testing.T) {
	booked := func(n int) apitype.GPU {
		return apitype.GPU{GPU: n, Model: "T4", Health: "ok", State: "kept", Kept: &apitype.Kept{For: "booking"}}
	}
	used := apitype.GPU{GPU: 1, Model: "T4", Health: "ok", Holders: []apitype.Holding{{}}}
	empty, half := []apitype.GPU{booked(0), booked(1)}, []apitype.GPU{booked(0), used}
	both := []int{0, 1}
	for _, c := range []struct {
		gpus  []apitype.GPU
		begun []apitype.Booking
		want  string
	}{
		{empty, nil, "idle idle gpu:t4:0"},
		{half, nil, "mix mixed gpu:t4:1"},
		{empty, []apitype.Booking{{GPUs: both, All: true}}, "maint idle+maintenance+reserved gpu:t4:0"},
		{half, []apitype.Booking{{GPUs: both, All: true}}, "alloc$ allocated+maintenance+reserved gpu:t4:1"},
		{empty, []apitype.Booking{{GPUs: both}}, "resv idle+reserved gpu:t4:0"},
		{empty, []apitype.Booking{{GPUs: []int{0}}}, "mix mixed gpu:t4:1"},
	} {
		n := node{Host: apitype.Host{Up: true}, gpus: c.gpus, bookings: c.begun}
		if _, short := n.state(); short+" "+n.fullState()+" "+n.gres(true) != c.want {
			t.Errorf("got %s %s %s, want %s", short, n.fullState(), n.gres(true), c.want)
		}
	}
}
