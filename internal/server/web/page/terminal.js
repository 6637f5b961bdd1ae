// Interprets a program's output as a terminal would (ECMA-48): carriage returns, cursor movement, erasing and colours.
// All other sequences, such as links and titles, are dropped, so output can only ever become coloured text.

// The alternatives are a control sequence, a control string, another escape, a control character, and text.
// eslint-disable-next-line no-control-regex
const tokens = /\x1b\[([0-?]*)[ -/]*([@-~]|$)|\x1b[\]PX^_][^\x07\x1b\n]*|\x1b[ -/]*[0-~]?|([\x00-\x1f\x7f-\x9f])|([^\x00-\x1f\x7f-\x9f]+)/g;
const maxJump = 500; // A cursor movement ends at this column, so that a few bytes cannot fill the browser's memory.
const maxLines = 5000;

const blankLine = () => ({ characters: [], styles: [] });

class Screen {
  lines = [blankLine()];
  top = 0; // the line that absolute positions count from
  row = 0;
  column = 0;
  colour = null; // 0 to 7
  bold = false;

  write(text) {
    const { characters, styles } = this.lines[this.row];
    const style = [this.colour !== null && `ansi${this.colour}`, this.bold && 'bold'].filter(Boolean).join(' ');
    for (const character of text) {
      characters[this.column] = character;
      styles[this.column++] = style;
    }
  }

  control(character) {
    if (character === '\n') this.lines[++this.row] ??= blankLine();
    if (character === '\n' || character === '\r') this.column = 0;
    if (character === '\b') this.column = Math.max(this.column - 1, 0);
    if (character === '\t') this.column += 8 - this.column % 8;
  }

  moveTo(row, column) {
    this.row = Math.max(0, Math.min(row, this.lines.length));
    this.lines[this.row] ??= blankLine();
    this.column = Math.max(0, Math.min(column, maxJump));
  }

  sequence(command, numbers) {
    const n = numbers[0] || 1;
    switch (command) {
      case 'A': return this.moveTo(this.row - n, this.column);
      case 'B': return this.moveTo(this.row + n, this.column);
      case 'C': return this.moveTo(this.row, this.column + n);
      case 'D': return this.moveTo(this.row, this.column - n);
      case 'E': return this.moveTo(this.row + n, 0);
      case 'F': return this.moveTo(this.row - n, 0);
      case 'G': return this.moveTo(this.row, n - 1);
      case 'H': return this.moveTo(this.top + n - 1, (numbers[1] || 1) - 1);
      case 'J': return this.eraseScreen(numbers[0]);
      case 'K': return this.eraseLine(numbers[0]);
      case 'm': return this.setStyle(numbers);
    }
  }

  eraseLine(mode) {
    const { characters } = this.lines[this.row];
    if (mode === 1) characters.fill(' ', 0, Math.min(this.column, maxJump) + 1);
    else characters.length = mode === 2 ? 0 : Math.min(characters.length, this.column);
  }

  // A cleared screen starts below the old one, which stays readable as in a terminal's scrollback.
  eraseScreen(mode) {
    if (mode === 2) {
      this.moveTo(this.lines.length, 0);
      this.top = this.row;
    } else if (mode === 0) {
      this.eraseLine(0);
      this.lines.length = this.row + 1;
    }
  }

  // Backgrounds are ignored, and every colour becomes one of eight that can be read on ours.
  setStyle(codes) {
    while (codes.length) {
      const code = codes.shift();
      if (code === 0 || code === 39) this.colour = null;
      if (code === 0 || code === 1 || code === 22) this.bold = code === 1;
      if (code >= 30 && code <= 37 || code >= 90 && code <= 97) this.colour = code % 10;
      if (code === 38 || code === 48) {
        const colour = codes.shift() === 5 ? indexedColour(codes.shift()) : nearestColour(codes.splice(0, 3));
        if (code === 38) this.colour = colour;
      }
    }
  }
}

function indexedColour(index) {
  if (index < 16) return index % 8;
  return index < 232 ? nearestColour([36, 6, 1].map((unit) => Math.floor((index - 16) / unit) % 6)) : 0;
}

function nearestColour(rgb) {
  const colour = rgb.reduce((bits, value, i) => bits | (value > 0.6 * Math.max(...rgb)) << i, 0);
  return colour === 7 && rgb[0] < 128 ? 0 : colour;
}

// terminalLines returns the lines that output leaves on a screen. Each is a list of {text, style}.
export function terminalLines(output) {
  const screen = new Screen();
  for (const [, parameters, command, control, text] of output.matchAll(tokens)) {
    if (text) screen.write(text);
    else if (control) screen.control(control);
    else if (command && /^[\d;]{0,100}$/.test(parameters)) screen.sequence(command, parameters.split(';').map(Number));
  }
  while (screen.lines.at(-1)?.characters.length === 0) screen.lines.pop();
  return screen.lines.slice(-maxLines).map(runsOf);
}

function runsOf({ characters, styles }) {
  const runs = [];
  for (const [i, character = ' '] of characters.entries()) {
    const style = styles[i] ?? '';
    if (runs.at(-1)?.style === style) runs.at(-1).text += character;
    else runs.push({ text: character, style });
  }
  return runs;
}

export function plainLine(runs) { return runs.map((run) => run.text).join(''); }
