package workload

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func describeLog(text string) string {
	log, err := readRequests("log", strings.NewReader(text), seededRand())
	if err != nil {
		return err.Error()
	}
	var parts []string
	for _, r := range log.Requests {
		parts = append(parts, fmt.Sprint(r.At, " ", log.Names[r.Model], " ", r.Prompt, r.Output))
	}
	return strings.Join(parts, ", ") + "; " + strings.Join(log.Notes, " ")
}

func TestLogsAsPeopleSaveThem(t *testing.T) {
	const (
		want   = "0s a 1200 30, 1.5s b 7 1;"
		head   = "time,model,prompt_tokens,completion_tokens\n"
		first  = `{"startTime":"2026-11-16T23:59:59Z","model":"hosted_vllm/x","model_group":"a","prompt_tokens":1200,"completion_tokens":30,"metadata":{"model":"y"}}`
		second = `{"startTime":"2026-11-17T00:00:00.5Z","model":"b","model_group":null,"prompt_tokens":7}`
	)
	for name, text := range map[string]string{
		"spreadsheet":   "\uFEFFRequests, November;;;\r\n\r\nRequest Time;Model Name;Input Length;Output Length\r\n17.11.2026 00:00:00,5;b;7;0\r\n16.11.2026 23:59:59;a;1.200;30\r\nTotal;;1207;30\r\n",
		"date and time": "date," + head + "11/16/2026,11:59:59 PM,a,1200,30\n11/17/2026,12:00:00.5 AM,b,7,\n",
		"Unix ms":       head + "1796040000000,a,1200,30\n1796040001500,b,7,NULL\n",
		"zones":         head + "2026-11-16T12:00:00+02:00,a,1200,30\n2026-11-16 10:00:01.5+00,b,7,0\n",
		"seconds":       "Timestamp,Model,Request tokens,Response tokens\n0,a,1200,30\n1.5,b,7,0\n",
		"cut off":       head + "0,a,1200,30\n1.5,b,7,0\n2,c",
		"LiteLLM CSV": "request_id,prompt_tokens,completion_tokens,startTime,endTime,model,model_id,model_group,metadata,cache_hit\n" +
			`1,1200,30,2026-11-16 10:00:00,,x,9,a,"{""a"": 1, ""b"": 2}",None` + "\n2,7,0,2026-11-16 10:00:01.5,,b,9,,{},False\n3,7,7,2026-11-16 10:00:02,,b,9,b,{},True\n4,0,0,2026-11-16 10:00:03,,,,,{},\n",
		"LiteLLM array":  "[\n " + second[:len(second)-1] + `,"completion_tokens":0},` + first + "]",
		"LiteLLM page":   `{"data": [` + first + "," + second + `], "total": 2}`,
		"LiteLLM pages":  `{"total":2,"page":1,"data":[` + first + `]}{"data":[` + second + `],"total":3,"page":2}{"data":[],"total":3,"page":3}`,
		"array of pages": `[{"data":[` + second + `],"total":2,"page":2},{"data":[` + first + `],"total":2,"page":1}]`,
		"several arrays": "[][" + first + "]\n[" + second + "]",
		// ActivityLogEntry and ActivityPage in llama-swap's source
		"llama-swap": `{"data":[{"id":2,"timestamp":"2026-11-16T10:00:09Z","model":"a","resp_status_code":200,"tokens":{"cache_tokens":-1,"input_tokens":1200,"output_tokens":30},"duration_ms":9000},
			{"id":1,"timestamp":"2026-11-16T10:00:02Z","model":"b","resp_status_code":200,"tokens":{"input_tokens":7,"output_tokens":0},"duration_ms":500},
			{"id":0,"timestamp":"2026-11-16T09:00:00Z","model":"b","resp_status_code":429,"tokens":{"input_tokens":0,"output_tokens":0}}],"page":1,"limit":25,"total":3}`,
		"Mooncake":   `{"timestamp":90000000,"model":"a","input_length":1200,"output_length":30,"hash_ids":[1]}{"timestamp":90001500,"model":"b","input_length":7}`,
		"named unit": "time (ms)" + head[4:] + "0,a,1200,30\n1500,b,7,0\n",
		"refusals":   "status," + head + "failure,0,a,1200,0\nrate_limit_exceeded,1,a,0,0\nleft,2,a,1200,30\nok,3.5,b,7,0\n",
		"overlap":    "request_id," + head + "x,0,a,1200,30\nx,0,a,1200,30\ny,1.5,b,7,0\n",
		"providers": "custom_llm_provider,api_base," + head + "openai,https://gpu.example,0,a,1200,30\ncohere,http://gpu:80,1.5,b,7,0\n" +
			"openai,https://api.openai.com/v1,2,a,5,5\nbedrock_converse,,3,c,5,5\n",
		"JSON Lines": first + "\n" + second + "\n",
	} {
		if got := describeLog(text); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s", name, got)
		}
	}
	for text, want := range map[string]string{
		head + "1,b,1,1\n1,a,2,2\n2,a,0,0\n":                        "0s a 2 2, 0s b 1 1; 1 rows were left out: they were refused",
		"status," + head + "ok,1,a,2,2\nok,2,a,0,0\n":               "0s a 2 2, 1s a 2 2; The time unit is ambiguous",
		`{"data":[` + first + `],"total":9,"page":1}`:               "partial export",
		`{"data":[` + first + `],"total":2,"page":2}`:               "partial export",
		`{"data":[` + first + `],"total":1,"total_is_capped":true}`: "partial export",
		`{"data":[` + first:                                         "record 2",
		first + " 7":                                                "record 2",
		head + "10:00,a,1,1\n10:01,a,1,1\n":                         "lost its seconds",
		head + "03/11/2026 10:00,a,1,1\n":                           "ambiguous",
		head + "46342.7501,a,1,1\n46342.7502,a,1,1\n":               "spreadsheet",
		head + "2026-11-16 10:00,a,1,1\n10:01:02,a,1,1\n":           "more than 400 days",
		head + ",a,1,1\n":                                           "time: expected",
		"time,model,total_tokens\n1,a,1\n":                          `"prompt_tokens" is missing`,
		"[" + first + `,{"model"`:                                   "record 2",
	} {
		if got := describeLog(text); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func TestRowsWithoutALengthAreCounted(t *testing.T) {
	const head = "time (s),model,prompt_tokens,completion_tokens\n"
	for text, want := range map[string]string{
		head + "1,a,5,\n2,a,5,NULL\n3,a,5,0\n4,a,5,5\n": "2 rows lack the length of their answer",
		head + "1,a,,5\n2,a,5,5\n":                      "1 rows lack the length of their prompt",
		`{"time":1,"model":"a","prompt_tokens":5,"completion_tokens":5}{"time":2,"model":"a","prompt_tokens":5}`: "1 rows lack the length of their answer",
	} {
		if got := describeLog(text); !strings.Contains(got, want) || !strings.Contains(got, "the plan is too low") {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
	if got := describeLog("status," + head + "ok,1,a,5,0\nfailure,2,a,5,\n"); strings.Contains(got, "lack") {
		t.Errorf("an answer of 0 tokens, or a refusal, lacks no length: got %s", got)
	}
}

type endless struct{}

func (endless) Read(p []byte) (int, error) { return copy(p, strings.Repeat("x", len(p))), nil }

func TestEndlessRecordIsRefused(t *testing.T) {
	_, err := readRequests("log", io.MultiReader(strings.NewReader(`{"data":[{"messages":"`), endless{}), seededRand())
	if err == nil || !strings.Contains(err.Error(), "record 1 is larger than the limit of 32 MiB") {
		t.Errorf("got %v", err)
	}
}
