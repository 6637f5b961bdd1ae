package program

import "bytes"

// DiagnoseEncoding diagnoses a byte-order mark or line ending that breaks a script's shebang line. It returns a
// message to append to the script's name, or "" if the line is fine.
func DiagnoseEncoding(script []byte) string {
	firstLine, _, hasNewline := bytes.Cut(script, []byte("\n"))
	switch {
	case bytes.HasPrefix(script, []byte("\xef\xbb\xbf")):
		return "starts with a UTF-8 byte-order mark (BOM): remove it with dos2unix"
	case bytes.HasPrefix(script, []byte("\xff\xfe")) || bytes.HasPrefix(script, []byte("\xfe\xff")):
		return "starts with a UTF-16 byte-order mark (BOM): convert it to UTF-8 with dos2unix"
	case !bytes.HasPrefix(firstLine, []byte("#!")):
	case hasNewline && bytes.IndexByte(firstLine, '\r') == len(firstLine)-1:
		return `contains DOS line breaks (\r\n) instead of expected UNIX line breaks (\n): convert it with dos2unix`
	case bytes.IndexByte(firstLine, '\r') >= 0:
		return `contains CR line breaks (\r) instead of expected UNIX line breaks (\n): convert it with mac2unix`
	case bytes.ContainsAny(firstLine, "\u0085\u2028\u2029"):
		return `contains Unicode line breaks instead of expected UNIX line breaks (\n): save it with LF line ends`
	}
	return ""
}
