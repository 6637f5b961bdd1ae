package access

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestFractionalDaysAreRounded(t *testing.T) {
	text := "0.7d"
	if err := expandDays(&text); err != nil || text != "16h48m0s" {
		t.Errorf("got %s, %v, want 16h48m0s", text, err)
	}
}

func TestKeyIn(t *testing.T) {
	for text, want := range map[string]string{
		"sk-abc\n": "sk-abc", `"sk-abc"`: "sk-abc", "'sk-abc'": "sk-abc", "YWJjZA==": "YWJjZA==", "YWJjZGU=": "YWJjZGU=",
		"OPENAI_API_KEY=sk-abc": "sk-abc", "# The wiki.\r\nexport KEY = \"YWJjZA==\" # old\r\n": "YWJjZA==", "A=1\nB=2": "",
	} {
		if got, err := keyIn(text); got != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestTokenID(t *testing.T) {
	tokens := []apitype.TokenInfo{
		{ID: "1", Name: "2"}, {ID: "2", Name: "wiki"}, {ID: "3", Name: "ci"}, {ID: "4", Name: "ci"}, {ID: "5", Name: "admin"}, {ID: "6"},
	}
	for ref, want := range map[string]string{"wiki": "2", "2": "2", "3": "3", "admin": "admin", "unknown": "unknown", "": "", "ci": ""} {
		if got, err := tokenID(tokens, ref); got != want || (err != nil) != (ref == "ci") {
			t.Errorf("%q: got %q, %v; want %q", ref, got, err, want)
		}
	}
}
