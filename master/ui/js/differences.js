// How two pod templates differ, in lines for people. Pure.

/** A line for each field that has another value in `to` than in `from`. */
export function differences(from, to) {
  const [before, after] = [from, to].map((template) => new Map(fields(template, "")));
  const paths = [...new Set([...before.keys(), ...after.keys()])].filter((path) => before.get(path) !== after.get(path));
  return paths.map((path) => `${path.replace(/^\.(spec|metadata)\./, "")}: ${before.get(path) ?? "none"} → ${after.get(path) ?? "none"}`);
}

/** Pairs of a path and its value as text. Entries of lists go by their names, so that an inserted one shifts no other. */
function fields(value, path) {
  if (value === null || value === undefined) return [];
  if (typeof value !== "object") return [[path, String(value)]];
  if (!Array.isArray(value)) return Object.entries(value).flatMap(([key, inner]) => (key === "$patch" ? [] : fields(inner, `${path}.${key}`)));
  const names = new Set(value.map((one) => one?.name).filter(Boolean));
  if (names.size < value.length) return [[path, JSON.stringify(value)]];
  return value.flatMap(({ name, ...rest }) => {
    const inner = fields(Object.keys(rest).join() === "value" ? rest.value : rest, `${path}[${name}]`);
    return inner.length ? inner : [[`${path}[${name}]`, "empty"]];
  });
}
