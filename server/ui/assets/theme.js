// Runs before the first paint, so that a page never flashes in the wrong theme. Without a choice, the system decides.
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
