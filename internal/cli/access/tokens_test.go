package access

import "testing"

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
