// Points the link of a chart at the time under the pointer, or at the event of a mark, and shows the values there.

function aim({ target, clientX }) {
  const link = target.closest("a[data-from]");
  if (!link || !clientX) return;
  const [from, to, box] = [Number(link.dataset.from), Number(link.dataset.to), link.getBoundingClientRect()];
  const at = new Date(target.dataset.at ?? from + ((to - from) * (clientX - box.left)) / box.width);
  const url = new URL(link.href);
  url.searchParams.set("at", at.toISOString());
  link.href = url;

  const points = link.dataset.values.split(";").map((point) => point.split("="));
  const point = points.find(([start]) => at >= Number(start) && at < Number(start) + Number(link.dataset.step));
  link.dataset.tip = `${at.toLocaleString()}: ${point?.[1] || "no data"}`;
}

document.addEventListener("pointermove", aim);
document.addEventListener("click", aim);
