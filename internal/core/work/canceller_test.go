package work

import "testing"

func TestCanceller(t *testing.T) {
	for reason, want := range map[Reason]string{
		{Code: Cancelled, Msg: "any wording (x)", By: "user ann"}:  "user ann",
		{Code: Cancelled, Msg: "cancelled by an admin (user ann)"}: "user ann", // as stored before 0.5.0
		{Code: Cancelled, Msg: "cancelled by tenant lab"}:          "",
		{Code: GPUFailed, Msg: "XID 48 (double-bit ECC error)"}:    "",
	} {
		if got := reason.Canceller(); got != want {
			t.Errorf("%+v: got %q, want %q", reason, got, want)
		}
	}
}
