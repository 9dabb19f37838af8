// Turns numbers, times and lists into text.

const count = (number, one, many) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;
const list = (ids) => (ids.length === 1 ? `node ${ids[0]}` : `nodes ${ids.slice(0, -1).join(", ")} and ${ids.at(-1)}`);
const addressOf = (url) => url.replace(/^https?:\/\//i, "").replace(/\/+$/, "");
const tolerates = (spare) => `tolerates ${spare ? count(spare, "failure", "failures") : "no failure"}`;
const step = (text, command = "") => ({ text, command: command ? [command] : [] });
const quoted = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
const indexOf = (logId) => (logId ? logId.index.toLocaleString("en") : "–");

function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const unit = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const number = bytes / 2 ** (10 * unit);
  return `${number < 10 && unit ? number.toFixed(1) : Math.round(number)} ${units[unit]}`;
}

// A time in UTC, as in the logs of the nodes. It has a date unless that is today's.
function timeOf(date) {
  const [day, time] = date.toISOString().slice(0, 19).split("T");
  return new Date().toISOString().startsWith(day) ? time : `${day} ${time}`;
}
