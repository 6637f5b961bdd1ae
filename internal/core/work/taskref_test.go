package work

import "testing"

func TestSplitTaskRef(t *testing.T) {
	for text, want := range map[string]string{
		"12[3]": "12 3", "12_3": "12 3", "12[0-39%4]": "12 0-39%4", "12_[1,3-9:2]": "12 1,3-9:2", "12_*": "12 *", "12[1,4,9,16,…]": "12 *",
		"12": "12 ", "12_": "12_ ", "12[]": "12[] ", "12[3": "12[3 ", "12_layers": "12_layers ", "run_3": "run_3 ", "_3": "_3 ", "": " ",
	} {
		if id, indices := SplitTaskRef(text); id+" "+indices != want {
			t.Errorf("%q: got %q and %q, want %q", text, id, indices, want)
		}
	}
}
