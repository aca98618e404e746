// Finds the parts of YAML that get a colour. It only has to be right for usual files, because the server checks the text.
"use strict";

const QUOTED = String.raw`"(?:[^"\\]|\\.)*"?|'(?:[^']|'')*'?`;
const LINE_START = new RegExp(String.raw`^(\s*(?:-\s+)*)(?:("[^"]*"|'[^']*'|[^\s#"'[\]{},&*!][^\s:]*)(?=:(?:\s|$)))?`);
const VALUE_PART = new RegExp(
  String.raw`(?<comment>(?:^|\s)#.*)|(?<name>[\w.-]+(?=:\s))|(?<string>${QUOTED})|(?<variable>\$\{[^}]*\}?|[&*!][\w.!-]+)|(?<word>[^\s,[\]{}$]+)|[^]`,
  "gy",
);
const LITERAL = /^(?:true|false|null|~|-?\d+(?:\.\d+)?)$/;
const MAX_COLOURED_LENGTH = 2000;

// Returns the parts of a line as pairs of a class, which can be empty, and a text.
function splitYaml(line) {
  if (line.length > MAX_COLOURED_LENGTH) return [["", line]];
  const [start, indent, key = ""] = line.match(LINE_START);
  const parts = [["", indent], ["name", key]];
  for (const match of line.slice(start.length).matchAll(VALUE_PART)) {
    const [kind] = Object.entries(match.groups).find(([, text]) => text) ?? [""];
    parts.push([kind === "word" ? (LITERAL.test(match[0]) ? "literal" : "") : kind, match[0]]);
  }
  return parts;
}

// Returns for each line whether it belongs to a block of text, which follows `|` or `>`.
function findBlocks(lines) {
  let blockIndent = Infinity;
  return lines.map((line) => {
    const indent = line.search(/\S/);
    if (indent < 0 || indent > blockIndent) return true;
    blockIndent = /[:-] [|>][+\-\d]*\s*$/.test(line) ? indent : Infinity;
    return false;
  });
}
