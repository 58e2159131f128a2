"""Listeners get the package's messages whatever the application does with `logging`."""

from __future__ import annotations

import logging
from logging.handlers import BufferingHandler

from psgdsim.base.output.log import logger, messages_to


def test_listeners_get_messages_although_logging_is_disabled(monkeypatch):
    monkeypatch.setattr(logging.getLogger("psgdsim"), "disabled", True)  # as `logging.config.dictConfig` does
    shown, logged = [], []
    logging.disable()
    try:
        with messages_to(shown.append), messages_to(logged.append, logging.DEBUG):
            logger.info("100 % done")
            logger.debug("detail")
    finally:
        logging.disable(logging.NOTSET)
    logger.info("too late")
    assert (shown, logged) == (["100 % done"], ["100 % done", "detail"])


def test_a_handler_of_the_application_gets_the_records(monkeypatch):
    handler = BufferingHandler(10)
    monkeypatch.setattr(logging.getLogger("psgdsim"), "handlers", [handler])
    logger.info("step %d", 3)
    assert [(record.name, record.getMessage()) for record in handler.buffer] == [("psgdsim", "step 3")]
